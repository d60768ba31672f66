# `helm test`: checks that the clients' Service resolves, and that `doctor` finds no problem.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "rondel.name" . }}-test
  {{- include "rondel.jobMetadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec: {{- include "rondel.jobPod" (dict "root" . "command" (list "sh" "-euc" "getent hosts $SERVICE; rondel cluster members; rondel doctor")) | nindent 2 }}
