{{- /* With `replicas: 0` the cluster is only paused. */}}
{{- if and (gt (int .Values.replicas) 0) (ne (toString (.Values.jobs).scaleDown) "false") }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "rondel.name" .) }}
{{- $may_shrink := or (not $installed) (gt (int (dig "spec" "replicas" 0 $installed)) (int .Values.replicas)) }}
# Helm removes pods only after this job has decommissioned them. If it fails, the release stays as it is.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "rondel.name" . }}-scale-down
  labels: {{- include "rondel.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ if $may_shrink }}pre-upgrade,{{ end }}pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata: {{- include "rondel.jobMetadata" . | nindent 6 }}
    {{- $script := include "rondel.script" (dict "files" .Files "name" "scale-down.sh") }}
    spec: {{- include "rondel.jobPod" (dict "root" . "command" (list "sh" "-euc" $script)) | nindent 6 }}
{{- end }}
