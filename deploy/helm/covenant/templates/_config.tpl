{{/* Nested values as TOML with dotted keys. toToml would write whole numbers as floats. Takes (list PREFIX VALUES). */}}
{{- define "covenant.toml" -}}
{{- $prefix := first . -}}
{{- range $key, $value := last . -}}
{{- $path := print $prefix (ternary $key (quote $key) (regexMatch "^[A-Za-z0-9_-]+$" $key)) -}}
{{- if kindIs "map" $value -}}
{{ include "covenant.toml" (list (print $path ".") $value) }}
{{- else if not (kindIs "invalid" $value) -}}
{{ $path }} = {{ toJson $value }}{{ "\n" }}
{{- end -}}
{{- end -}}
{{- end }}

{{/* Takes (list URL WHOSE). */}}
{{- define "covenant.refusePassword" -}}
{{- if regexMatch "://[^/@]*:[^@]*@|[?&]password=" (first . | default "") -}}
{{- fail (printf "the url of %s has a password; keep that in its Secret" (last .)) -}}
{{- end -}}
{{- end }}

{{/* Takes a value `databases`. */}}
{{- define "covenant.databases" -}}
{{- range $name, $one := . -}}
{{- include "covenant.refusePassword" (list $one.url (print "the database " $name)) -}}
{{- $file := printf "/databases/%s/%s" $name ($one.key | default (ternary "password" "url" (hasKey $one "url"))) -}}
{{- $table := ternary (dict "url" $one.url "password_file" $file) (dict "url_file" $file) (hasKey $one "url") -}}
{{ include "covenant.toml" (list "databases." (dict $name $table)) }}
{{- end -}}
{{- end }}

{{/* The value `databases` for the dumps, as JSON. */}}
{{- define "covenant.backupDatabases" -}}
{{- $all := deepCopy .Values.databases -}}
{{- range $name, $one := .Values.backup.databases -}}
{{- if not (hasKey $all $name) }}{{ fail (printf "backup.databases has %s, and databases does not" $name) }}{{ end -}}
{{- $_ := set $all $name $one -}}
{{- end -}}
{{ toJson $all }}
{{- end }}

{{/*
The coordinators' file. It is the same at an installation and at every upgrade: with init = "once", the databases say
whether a log may be created.
*/}}
{{- define "covenant.config" -}}
{{- $_ := required "name at least one database in `databases`" (keys .Values.databases | first) -}}
{{- /* Values of 0.1.6 may call the table `cluster` `etcd`, and a file may have only one of them. */ -}}
{{- $more := omit (deepCopy .Values.config) "etcd" -}}
{{- with .Values.config.etcd }}{{ $_ = set $more "cluster" (mergeOverwrite (deepCopy .) ($more.cluster | default dict)) }}{{ end -}}
{{- range $key := concat (keys $more) (keys ($more.cluster | default dict)) -}}
{{- if contains "." $key }}{{ fail (printf "write the key %s of `config` as nested values, without a dot" $key) }}{{ end -}}
{{- if has $key (list "name" "data_dir" "init" "listen" "metrics_listen" "databases" "url" "create" "advertise") -}}
{{- fail (printf "the chart sets the key %s itself; remove it from `config`" $key) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.etcd.url (ne .Values.etcd.prefix "covenant") }}{{ fail "put the prefix at the end of etcd.url, and not into etcd.prefix" }}{{ end -}}
{{- $config := dict "name" "{host}" "data_dir" "/data/log" "init" "once" "tls_dir" "/tls" "log_format" "json" -}}
{{- $_ = merge $config (dict "listen" "[::]:7400" "metrics_listen" "[::]:7401") -}}
{{- if .Values.tls.certManager }}{{ $_ = set $config "access_file" "/etc/covenant/access" }}{{ end -}}
{{- $log := include "covenant.log" . -}}
{{- if and (.Values.log).secret (not .Values.log.url) }}{{ fail "log.secret needs log.url, as postgres://USER@HOST/DATABASE" }}{{ end -}}
{{- if ne $log "volume" -}}
{{- $cluster := dict "url" $log "advertise" (printf "https://{host}.%s:7400" (include "covenant.domain" .)) "compact" false -}}
{{- if (.Values.log).url -}}
{{- if .Values.etcd.url }}{{ fail "set either log.url or etcd.url" }}{{ end -}}
{{- include "covenant.refusePassword" (list $log "the log") -}}
{{- $_ = required "name the Secret with the log's password in log.secret" .Values.log.secret -}}
{{- $_ = set $cluster "password_file" (print "/log/" (.Values.log.key | default "password")) -}}
{{- else if not .Values.etcd.url -}}
{{- $_ = merge $cluster (dict "tls_dir" "/tls" "quota_bytes" 2147483648) -}}
{{- else -}}
{{- if .Values.etcd.tlsSecret }}{{ $_ = set $cluster "tls_dir" "/etcd/tls" }}{{ end -}}
{{- if .Values.etcd.passwordSecret }}{{ $_ = merge $cluster (dict "user" .Values.etcd.user "password_file" "/etcd/login/password") }}{{ end -}}
{{- end -}}
{{- $_ = set $config "cluster" $cluster -}}
{{- end -}}
{{ include "covenant.toml" (list "" (mergeOverwrite $config $more)) -}}
{{ include "covenant.databases" .Values.databases -}}
{{- end }}
