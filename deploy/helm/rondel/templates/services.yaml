# For clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rondel.name" . }}
  labels: {{- include "rondel.labels" . | nindent 4 }}
  {{- with (.Values.service).annotations }}
  annotations: {{- include "rondel.strings" . | indent 4 }}
  {{- end }}
spec:
  type: {{ (.Values.service).type | default "ClusterIP" }}
  selector: {{- include "rondel.selector" . | nindent 4 }}
  ports:
    - {name: pb, port: 8087, targetPort: pb}
    - {name: http, port: 8098, targetPort: http}
    {{- if (.Values.s3).enabled }}
    - {name: s3, port: 8080, targetPort: s3}
    {{- end }}
    {{- if (.Values.dynamodb).enabled }}
    - {name: dynamodb, port: 8000, targetPort: dynamodb}
    {{- end }}
---
# DNS names for all nodes, including those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rondel.name" . }}-nodes
  labels: {{- include "rondel.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "rondel.selector" . | nindent 4 }}
  ports:
    - {name: pb, port: 8087, targetPort: pb}
    - {name: admin, port: 8093, targetPort: admin}
---
# Its name tells a starting pod how many peers it has.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rondel.name" . }}-size-{{ int .Values.replicas }}
  labels: {{- include "rondel.labels" . | nindent 4 }}
spec:
  selector: {{- include "rondel.selector" . | nindent 4 }}
  ports:
    - {name: http, port: 8098, targetPort: http}
{{- range $number := until (int .Values.replicas) }}
---
# A fixed address for each member, so that restarted pods meet without waiting for DNS caches. If these Services are created
# again with other addresses, the members find each other by their pods' names.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rondel.name" $ }}-{{ $number }}-address
  labels: {{- include "rondel.labels" $ | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "rondel.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ include "rondel.name" $ }}-{{ $number }}
  ports:
    - {name: cluster, port: 8099, targetPort: cluster, protocol: UDP}
    - {name: bulk, port: 8100, targetPort: bulk, protocol: UDP}
{{- end }}
