# Evict one node at a time. With three replicas, every key stays available.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "rondel.name" . }}
  labels: {{- include "rondel.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "rondel.selector" . | nindent 6 }}
