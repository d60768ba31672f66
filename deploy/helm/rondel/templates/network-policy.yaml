{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "rondel.name" . }}
  labels: {{- include "rondel.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "rondel.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: pb}, {port: http}]
      {{- with .Values.networkPolicy.clientsFrom }}
      from:
        - podSelector:
            matchLabels: {{- include "rondel.selector" $ | nindent 14 }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- if (.Values.s3).enabled }}
    - ports: [{port: s3}]
    {{- end }}
    {{- if (.Values.dynamodb).enabled }}
    - ports: [{port: dynamodb}]
    {{- end }}
    - ports: [{port: admin}, {port: cluster, protocol: UDP}, {port: bulk, protocol: UDP}]
      from:
        - podSelector:
            matchLabels: {{- include "rondel.selector" . | nindent 14 }}
    - ports: [{port: admin}, {port: pb}]
      from:
        - podSelector:
            matchLabels: {{- include "rondel.jobSelector" . | nindent 14 }}
    {{- with .Values.networkPolicy.adminFrom }}
    - ports: [{port: admin}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
