# The least number of peers that a starting pod counts, whatever DNS says. A change of it restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "rondel.name" . }}-size
  labels: {{- include "rondel.labels" . | nindent 4 }}
data:
  MEMBERS_MIN: {{ int .Values.replicas | quote }}
