{{- if (.Values.zones).readNodes }}
{{- $role := printf "%s:%s" .Release.Namespace (include "rondel.name" .) }}
# Lets a pod read the zone from the labels of its machine.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "rondel.name" . }}
  labels: {{- include "rondel.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role | quote }}
  labels: {{- include "rondel.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role | quote }}
  labels: {{- include "rondel.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "rondel.name" . }}, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
