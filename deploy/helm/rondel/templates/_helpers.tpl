{{- define "rondel.name" -}}
{{- $name := ternary .Release.Name (printf "%s-rondel" .Release.Name) (contains "rondel" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" $name) }}
{{- fail "the release's name must begin with a letter and have no dot, because Services are named after it" }}
{{- end -}}
{{- $name | trunc 40 | trimSuffix "-" -}}
{{- end }}

{{- define "rondel.selector" -}}
app.kubernetes.io/name: rondel
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "rondel.labels" -}}
{{ include "rondel.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- /* Prints a number from the values as written. Templates would print a large one as 1e+09. */}}
{{- define "rondel.text" -}}
{{ ternary (toJson .) . (kindIs "float64" .) }}
{{- end }}

{{- /*
Adds `settings` to the dictionary `into`, as environment variables, and prints nothing. Keys may be dotted or nested, and a list
becomes its items with commas between them. A node ignores a variable that names no key, so such a key fails here.
*/}}
{{- define "rondel.variables" -}}
{{- $known := .files.Get "keys.txt" | upper | replace "." "_" | replace "\r" "" | trim | splitList "\n" }}
{{- range $word, $value := .settings }}
  {{- $key := print $.prefix $word }}
  {{- $name := $key | upper | replace "." "_" }}
  {{- if kindIs "map" $value }}
    {{- include "rondel.variables" (dict "settings" $value "prefix" (print $key ".") "into" $.into "files" $.files) }}
  {{- else if kindIs "invalid" $value }}
  {{- else if not (has (regexReplaceAll "^(webhooks|s3_remotes)[.][a-z0-9_]+[.]" $key "${1}.NAME." | upper | replace "." "_") $known) }}
    {{- fail (printf "settings has the unknown key %s: `rondel config describe` lists the keys; use env for other variables" $key) }}
  {{- else if hasKey $.into (print "RONDEL_" $name) }}
    {{- fail (printf "settings has the key %s twice, dotted and nested: remove one" $key) }}
  {{- else }}
    {{- $items := list }}
    {{- range ternary $value (list $value) (kindIs "slice" $value) }}
      {{- $items = append $items (include "rondel.text" .) }}
    {{- end }}
    {{- $_ := set $.into (print "RONDEL_" $name) (join "," $items) }}
  {{- end }}
{{- end }}
{{- end }}

{{- /* Prints a map of labels or annotations, whose values must be text. */}}
{{- define "rondel.strings" -}}
{{- range $key, $value := . }}
{{ $key | quote }}: {{ include "rondel.text" $value | quote }}
{{- end }}
{{- end }}

{{- /* A wildcard certificate matches only names with at least two labels after the first. */}}
{{- define "rondel.domain" -}}
.{{ include "rondel.name" . }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- /*
Prints a node's resources. An empty memory request becomes half the limit, which covers the default caches and buffers. A fixed request
could exceed a limit that the user has lowered.
*/}}
{{- define "rondel.resources" -}}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- $requests := $resources.requests | default dict }}
{{- if eq (toJson $requests.memory) `""` }}
  {{- $_ := set $requests "memory" "1Gi" }}
  {{- with ($resources.limits).memory }}
    {{- $limit := include "rondel.text" . }}
    {{- $number := regexFind "^[0-9.]+" $limit }}
    {{- $_ := set $requests "memory" (print (divf $number 2 | toJson) (trimPrefix $number $limit)) }}
  {{- end }}
{{- end }}
{{- toYaml $resources }}
{{- end }}
