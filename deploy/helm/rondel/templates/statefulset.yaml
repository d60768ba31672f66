{{- if lt (int .Values.replicas) (int .Values.founders) }}
{{- fail "replicas must be at least founders: the cluster serves once so many nodes have joined" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "rondel.name" . }}
  labels: {{- include "rondel.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "rondel.name" . }}-nodes
  # The initial members become ready only when all of them are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "rondel.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "rondel.labels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      # Service link variables would look like configuration keys.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "rondel.selector" . | nindent 14 }}
      containers:
        - name: rondel
          image: "{{ .Values.image.repository }}:{{ include "rondel.text" .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, -euc]
          args:
            - |
              host=$(uname -n)
              until address=$(getent hosts "$host-address"); do
                echo "waiting for the Service $host-address, which Helm creates for each of its replicas" >&2
                sleep 1
              done
              # Given the name, the node would first wait for it to resolve to the pod's own address.
              export RONDEL_ADVERTISE_HOST="${address%% *}"
              # Count the hosts that have such an address. A number in this template would restart all nodes whenever it changed.
              # Stop at a repeated address, since wildcard DNS resolves every name to the same one.
              domain=${address##*"$host-address"}
              export MEMBERS="$FOUNDERS"
              before=
              while address=$(getent hosts "${host%-*}-$MEMBERS-address${domain:+$domain.}") && [ "${address%% *}" != "$before" ]; do
                before=${address%% *}
                MEMBERS=$((MEMBERS + 1))
              done
              # Clients and other nodes verify the certificate against these names.
              node="$host.$SERVICE-nodes"
              export RONDEL_TLS_NAMES="$node,$node.$NAMESPACE.svc,$SERVICE,$SERVICE.$NAMESPACE.svc${RONDEL_TLS_NAMES:+,$RONDEL_TLS_NAMES}"
              # Ring-aware clients connect to each pod by a name that its certificate has.
              export RONDEL_ADVERTISE_PB="${RONDEL_ADVERTISE_PB:-$node.$NAMESPACE.svc:8087}"
              exec rondel-member
          env:
            - {name: FOUNDERS, value: {{ .Values.founders | quote }}}
            # A wildcard certificate matches only names with at least two labels after the first.
            - {name: DOMAIN, value: .{{ include "rondel.name" . }}-nodes.{{ .Release.Namespace }}.svc}
            - {name: SERVICE, value: {{ include "rondel.name" . }}}
            - {name: NAMESPACE, value: {{ .Release.Namespace | quote }}}
            {{- with (.Values.login).secretName }}
            - name: RONDEL_USER
              valueFrom: {secretKeyRef: {name: {{ . | quote }}, key: username}}
            - {name: RONDEL_PASSWORD_FILE, value: /etc/rondel/login/password}
            - {name: RONDEL_CA, value: /etc/rondel/login/ca.crt}
            {{- end }}
            {{- if .Values.tls.secretName }}
            # For a certificate that lists each pod by its short name.
            - {name: FALLBACK_DOMAIN, value: .{{ include "rondel.name" . }}-nodes}
            - {name: RONDEL_TLS_CERT, value: /etc/rondel/tls/tls.crt}
            - {name: RONDEL_TLS_KEY, value: /etc/rondel/tls/tls.key}
            {{- if .Values.tls.clientCertificates }}
            - {name: RONDEL_TLS_CLIENT_CA, value: /etc/rondel/tls/ca.crt}
            {{- end }}
            {{- end }}
            {{- if (.Values.s3).enabled }}
            - {name: RONDEL_LISTEN_S3, value: "0.0.0.0:8080"}
            {{- end }}
            {{- if (.Values.s3).keySecretName }}
            - {name: RONDEL_S3_KEY_FILE, value: /etc/rondel/s3-keys/s3.keys}
            {{- end }}
            {{- $variables := dict }}
            {{- include "rondel.variables" (dict "settings" .Values.settings "prefix" "" "into" $variables "files" .Files) }}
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
            - {name: admin, containerPort: 8093}
            - {name: cluster, containerPort: 8099, protocol: UDP}
            - {name: bulk, containerPort: 8100, protocol: UDP}
          # A pod has no listener while it looks for its cluster.
          startupProbe:
            httpGet: {path: /live, port: admin}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /live, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health, port: admin}
            periodSeconds: 5
            timeoutSeconds: 3
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/rondel}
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
      {{- if or .Values.tls.secretName (.Values.s3).keySecretName (.Values.login).secretName (.Values.webhooks).secretName }}
      volumes:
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
