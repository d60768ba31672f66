# Evict one node at a time. A pod is ready only once it has its data, so every key keeps a majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "rondel.name" . }}
  labels: {{- include "rondel.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "rondel.selector" . | nindent 6 }}
