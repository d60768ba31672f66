{{- /*
What the nodes' pods share with those of jobs. The defaults are repeated here, because `helm upgrade --reuse-values` omits the
values that the installed chart lacked.
*/}}
{{- define "rondel.pod" -}}
automountServiceAccountToken: false
# Service link variables would look like configuration keys.
enableServiceLinks: false
{{- with .Values.podSecurityContext }}
securityContext: {{- toYaml . | nindent 2 }}
{{- else }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ toYaml (dict $key $value) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "rondel.container" -}}
image: "{{ .Values.image.repository }}:{{ include "rondel.text" .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- with .Values.securityContext }}
securityContext: {{- toYaml . | nindent 2 }}
{{- else }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
{{- end }}

{{- /* Prints a script of files/, which a checkout on Windows may have given other line ends. */}}
{{- define "rondel.script" -}}
{{ .files.Get (print "files/" .name) | replace "\r" "" }}
{{- end }}

{{- /* The Services and the disruption budget must not select a job's pod. */}}
{{- define "rondel.jobSelector" -}}
app.kubernetes.io/name: rondel-job
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "rondel.jobMetadata" -}}
labels:
  {{- include "rondel.jobSelector" . | nindent 2 }}
  {{- include "rondel.strings" (.Values.jobs).podLabels | indent 2 }}
{{- end }}

{{- /* The spec of a pod that runs `command` against the cluster. `extra` may have envFrom, volumes and volumeMounts. */}}
{{- define "rondel.jobPod" -}}
{{- $name := include "rondel.name" .root }}
{{- $values := .root.Values }}
{{- $login := ($values.login).secretName }}
{{- $extra := .extra | default dict }}
{{- $admins := list }}
{{- range $domain := list (include "rondel.domain" .root) (ternary (printf ".%s-nodes" $name) "" (not (empty $values.tls.secretName))) | compact }}
{{- range until (int (min (max $values.replicas 1) 3)) }}
{{- $admins = append $admins (printf "%s-%d%s:8093" $name . $domain) }}
{{- end }}
{{- end -}}
{{ include "rondel.pod" .root }}
restartPolicy: Never
containers:
  - name: rondel
    {{- include "rondel.container" .root | nindent 4 }}
    command: {{- toYaml .command | nindent 6 }}
    resources: {{ ($values.jobs).resources | default (dict "requests" (dict "cpu" "100m" "memory" "128Mi") "limits" (dict "memory" "1Gi")) | toJson }}
    envFrom: {{ $extra.envFrom | default list | toJson }}
    env:
      - {name: SERVICE, value: {{ $name }}}
      - {name: NAMESPACE, value: {{ .root.Release.Namespace | quote }}}
      - {name: DOMAIN, value: {{ include "rondel.domain" .root }}}
      - {name: REPLICAS, value: {{ $values.replicas | quote }}}
      - {name: RONDEL_ADMIN, value: {{ join "," $admins | quote }}}
      {{- with $login }}
      - name: RONDEL_USER
        valueFrom: {secretKeyRef: {name: {{ . | quote }}, key: username}}
      - {name: RONDEL_PASSWORD_FILE, value: /etc/rondel/login/password}
      - {name: RONDEL_CA, value: /etc/rondel/login/ca.crt}
      {{- end }}
    volumeMounts:
      - {name: tmp, mountPath: /tmp}
      {{- if $login }}
      - {name: login, mountPath: /etc/rondel/login, readOnly: true}
      {{- end }}
      {{- range $extra.volumeMounts }}
      - {{ toJson . }}
      {{- end }}
volumes:
  - {name: tmp, emptyDir: {}}
  {{- with $login }}
  - name: login
    secret: {secretName: {{ . | quote }}, defaultMode: 0440}
  {{- end }}
  {{- range $extra.volumes }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
