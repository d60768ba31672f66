{{- $name := include "rondel.name" . }}
{{- $grace := int (.Values.terminationGracePeriodSeconds | default 600) }}
{{- $drain := int (.Values.drainSeconds | default 5) }}

{{- /* The chart's own variables give way to `settings`, and both to `env`. */}}
{{- $variables := dict }}
{{- include "rondel.variables" (dict "settings" .Values.settings "prefix" "" "into" $variables "files" .Files) }}
{{- $own := dict "SERVICE" $name "NAMESPACE" .Release.Namespace "DOMAIN" (include "rondel.domain" .) "RONDEL_CLUSTER_AUTO_REBALANCE" "true" }}
{{- if (.Values.login).secretName }}
  {{- $_ := set $own "RONDEL_PASSWORD_FILE" "/etc/rondel/login/password" }}
  {{- /* An operator's certificate is not valid for 127.0.0.1, so commands in the pod must not use TLS. */}}
  {{- $_ := set $own (ternary "RONDEL_CA" "JOIN_CA" (empty .Values.tls.secretName)) "/etc/rondel/login/ca.crt" }}
{{- end }}
{{- if .Values.tls.secretName }}
  {{- /* FALLBACK_DOMAIN is for a certificate that lists each pod by its short name. */}}
  {{- $_ := merge $own (dict "FALLBACK_DOMAIN" (printf ".%s-nodes" $name) "RONDEL_TLS_CERT" "/etc/rondel/tls/tls.crt" "RONDEL_TLS_KEY" "/etc/rondel/tls/tls.key") }}
  {{- if .Values.tls.clientCertificates }}
    {{- $_ := set $own "RONDEL_TLS_CLIENT_CA" "/etc/rondel/tls/ca.crt" }}
  {{- end }}
{{- end }}
{{- if (.Values.s3).enabled }}
  {{- $_ := set $own "RONDEL_LISTEN_S3" "0.0.0.0:8080" }}
{{- end }}
{{- if (.Values.s3).keySecretName }}
  {{- $_ := set $own "RONDEL_S3_KEY_FILE" "/etc/rondel/s3-keys/s3.keys" }}
{{- end }}
{{- if (.Values.dynamodb).enabled }}
  {{- $_ := set $own "RONDEL_LISTEN_DYNAMODB" "0.0.0.0:8000" }}
{{- end }}
{{- $_ := merge $variables $own }}
{{- range .Values.env }}
  {{- $_ := unset $variables .name }}
{{- end }}

{{- range $listener, $port := dict "admin" 8093 "cluster" 8099 "bulk" 8100 }}
  {{- $listen := get $variables (print "RONDEL_LISTEN_" (upper $listener)) }}
  {{- if and $listen (not (hasSuffix (print ":" $port) $listen)) }}
    {{- fail (printf "listen.%s must keep the port %d, which the probes and Services use" $listener $port) }}
  {{- end }}
{{- end }}

{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $paused_size := int (dig "metadata" "annotations" "rondel/paused-size" 0 $installed) }}
{{- if and (gt (int .Values.replicas) 0) (lt (int .Values.replicas) $paused_size) }}
  {{- fail (printf "the cluster was paused with %d pods: resume it with as many, and scale down afterwards" $paused_size) }}
{{- end }}

{{- /* Kubernetes would refuse this only after a scale-down has moved the data. It keeps the spelling of such sizes. */}}
{{- range dig "spec" "volumeClaimTemplates" list $installed }}
  {{- $sizes := list .spec.resources.requests.storage (toString $.Values.storage.size) | uniq }}
  {{- if regexMatch "^[1-9][0-9]{0,2}[GT]i [1-9][0-9]{0,2}[GT]i$" (join " " $sizes) }}
    {{- fail (printf "storage.size must stay %s: see \"Growing the volumes\" in docs/operating/kubernetes.md" (first $sizes)) }}
  {{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "rondel.name" . }}
  labels: {{- include "rondel.labels" . | nindent 4 }}
  {{- if eq (int .Values.replicas) 0 }}
  annotations:
    rondel/paused-size: {{ max $paused_size (dig "spec" "replicas" 0 $installed) | quote }}
  {{- end }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "rondel.name" . }}-nodes
  # The initial members become ready only when all of them are running.
  podManagementPolicy: Parallel
  # Services need a moment to use a pod that has become ready.
  minReadySeconds: {{ $drain }}
  selector:
    matchLabels: {{- include "rondel.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "rondel.labels" . | nindent 8 }}
        {{- include "rondel.strings" .Values.podLabels | indent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- include "rondel.strings" . | indent 8 }}
      {{- end }}
    spec:
      {{- include "rondel.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ $grace }}
      {{- if (.Values.zones).readNodes }}
      serviceAccountName: {{ $name }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- else }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ if (.Values.zones).required }}DoNotSchedule{{ else }}ScheduleAnyway{{ end }}
          labelSelector:
            matchLabels: {{- include "rondel.selector" . | nindent 14 }}
      {{- end }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        # A second constraint would not do: the scheduler ignores all of them on machines without a zone.
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "rondel.selector" . | nindent 20 }}
        {{- end }}
      containers:
        - name: rondel
          {{- include "rondel.container" . | nindent 10 }}
          command: [sh, -euc]
          args:
            - | {{- include "rondel.script" (dict "files" .Files "name" "start.sh") | nindent 14 }}
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - | {{- include "rondel.script" (dict "files" .Files "name" "pre-stop.sh") | nindent 20 }}
                  - pre-stop
                  # The node keeps a minute for its own shutdown.
                  - {{ sub $grace (add 60 $drain) | quote }}
                  - {{ $drain | quote }}
          envFrom:
            - configMapRef: {name: {{ $name }}-size}
          env:
            - name: OWN_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- if (.Values.zones).readNodes }}
            - name: MACHINE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            {{- end }}
            {{- with (.Values.login).secretName }}
            - name: RONDEL_USER
              valueFrom: {secretKeyRef: {name: {{ . | quote }}, key: username}}
            {{- end }}
            {{- range $name, $value := $variables }}
            - name: {{ $name }}
              value: {{ $value | quote }}
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: pb, containerPort: 8087}
            - {name: http, containerPort: 8098}
            {{- if (.Values.s3).enabled }}
            - {name: s3, containerPort: 8080}
            {{- end }}
            {{- if (.Values.dynamodb).enabled }}
            - {name: dynamodb, containerPort: 8000}
            {{- end }}
            - {name: admin, containerPort: 8093}
            - {name: cluster, containerPort: 8099, protocol: UDP}
            - {name: bulk, containerPort: 8100, protocol: UDP}
          # A pod has no listener while it waits for DNS.
          startupProbe:
            httpGet: {path: /live, port: admin}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /live, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # It must not ask for a majority, or the Service would lose the survivors of an outage. A node that is cut off
          # asks its clients to reconnect instead.
          readinessProbe:
            httpGet: {path: "/health?complete=true", port: admin}
            # A node that leaves serves for 15 s after this probe has begun to fail.
            periodSeconds: 2
            failureThreshold: 3
            timeoutSeconds: 3
          resources: {{- include "rondel.resources" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/rondel}
            - {name: tmp, mountPath: /tmp}
            {{- if (.Values.zones).readNodes }}
            - {name: kubernetes, mountPath: /etc/rondel/kubernetes, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
            {{- if .Values.tls.secretName }}
            - {name: tls, mountPath: /etc/rondel/tls, readOnly: true}
            {{- end }}
            {{- if (.Values.login).secretName }}
            - {name: login, mountPath: /etc/rondel/login, readOnly: true}
            {{- end }}
            {{- if (.Values.webhooks).secretName }}
            - {name: webhooks, mountPath: /etc/rondel/webhooks, readOnly: true}
            {{- end }}
            {{- if (.Values.s3).keySecretName }}
            - {name: s3-keys, mountPath: /etc/rondel/s3-keys, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if (.Values.zones).readNodes }}
        - name: kubernetes
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        {{- with (.Values.s3).keySecretName }}
        - name: s3-keys
          # A missing secret must not keep the key-value store from starting.
          secret: {secretName: {{ . | quote }}, defaultMode: 0440, optional: true}
        {{- end }}
        {{- with (.Values.webhooks).secretName }}
        - name: webhooks
          secret: {secretName: {{ . | quote }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.tls.secretName }}
        - name: tls
          secret: {secretName: {{ . | quote }}, defaultMode: 0440}
        {{- end }}
        {{- with (.Values.login).secretName }}
        - name: login
          secret: {secretName: {{ . | quote }}, defaultMode: 0440}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ include "rondel.text" .Values.storage.size | quote }}}
