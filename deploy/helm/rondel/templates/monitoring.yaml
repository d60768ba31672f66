{{- if (.Values.prometheus).podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "rondel.name" . }}
  labels:
    {{- include "rondel.labels" . | nindent 4 }}
    {{- include "rondel.strings" .Values.prometheus.labels | indent 4 }}
spec:
  selector:
    matchLabels: {{- include "rondel.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      {{- with .Values.prometheus.loginSecretName }}
      scheme: https
      basicAuth:
        username: {name: {{ . | quote }}, key: username}
        password: {name: {{ . | quote }}, key: password}
      tlsConfig:
        ca: {secret: {name: {{ . | quote }}, key: ca.crt}}
        serverName: {{ include "rondel.name" $ }}.{{ $.Release.Namespace }}.svc
      {{- end }}
      relabelings:
        # The alerts take each job that begins with `rondel` for a cluster. A pod's address changes at each restart.
        - {action: replace, targetLabel: job, replacement: rondel/{{ .Release.Namespace }}/{{ .Release.Name }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if (.Values.prometheus).rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "rondel.name" . }}
  labels:
    {{- include "rondel.labels" . | nindent 4 }}
    {{- include "rondel.strings" .Values.prometheus.labels | indent 4 }}
spec: {{- .Files.Get "files/alerts.yml" | trimSuffix "\n" | nindent 2 }}
  {{- if .Values.prometheus.podMonitor }}
    # The other rules know a cluster only once it has had a target, and then for a day.
    - name: rondel-release
      rules:
        - alert: RondelReleaseNotScraped
          expr: |
            absent(up{job="rondel/{{ .Release.Namespace }}/{{ .Release.Name }}"})
              unless on (job) ALERTS{alertname="RondelNoNodeServes"}
              unless on () ALERTS{alertname="RondelNothingScraped"}
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: No other alert can fire for this cluster, and it may be down.
            description: Prometheus has no target for any pod of this release.
            runbook: docs/operating/monitoring.md#a-member-has-no-target
  {{- end }}
{{- end }}
