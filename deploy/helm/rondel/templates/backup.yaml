{{- if (.Values.backup).schedule }}
{{- $backup := .Values.backup }}
{{- if eq (empty $backup.url) (empty $backup.claimName) }}
{{- fail "backup.schedule needs either backup.url or backup.claimName" }}
{{- end }}
{{- $location := list ($backup.url | default "/backups/rondel") }}
{{- $volumes := $backup.extraVolumes | default list }}
{{- $mounts := $backup.extraVolumeMounts | default list }}
{{- $sources := list }}
{{- with $backup.claimName }}
  {{- $volumes = append $volumes (dict "name" "backups" "persistentVolumeClaim" (dict "claimName" .)) }}
  {{- $mounts = append $mounts (dict "name" "backups" "mountPath" "/backups") }}
{{- end }}
{{- with $backup.keySecretName }}
  {{- $volumes = append $volumes (dict "name" "backup-keys" "secret" (dict "secretName" . "defaultMode" 0440)) }}
  {{- $mounts = append $mounts (dict "name" "backup-keys" "mountPath" "/etc/rondel/backup-keys" "readOnly" true) }}
  {{- $location = concat $location (list "--key-file" "/etc/rondel/backup-keys/backup.keys") }}
{{- end }}
{{- with $backup.envSecretName }}
  {{- $sources = list (dict "secretRef" (dict "name" .)) }}
{{- end }}
{{- $command := concat (list "rondel" "backup" "create" "--keep" ($backup.keep | default "30d")) $location }}
{{- $extra := dict "volumes" $volumes "volumeMounts" $mounts "envFrom" $sources }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "rondel.name" . }}-backup
  labels: {{- include "rondel.labels" . | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  suspend: {{ or (eq (int .Values.replicas) 0) (not (empty $backup.restore)) }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata: {{- include "rondel.jobMetadata" . | nindent 10 }}
        spec: {{- include "rondel.jobPod" (dict "root" . "command" $command "extra" $extra) | nindent 10 }}
{{- if $backup.restore }}
{{- $restore := concat (list "rondel" "backup" "restore") $location }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "rondel.name" . }}-restore
  labels: {{- include "rondel.labels" . | nindent 4 }}
spec:
  backoffLimit: 2
  template:
    metadata: {{- include "rondel.jobMetadata" . | nindent 6 }}
    {{- $wait := list "sh" "-c" "until rondel status --health; do sleep 2; done; exec \"$@\"" "restore" }}
    spec: {{- include "rondel.jobPod" (dict "root" . "command" (concat $wait $restore) "extra" $extra) | nindent 6 }}
{{- end }}
{{- else if (.Values.backup).restore }}
{{- fail "backup.restore needs the values with which the backups were made, including backup.schedule" }}
{{- end }}
