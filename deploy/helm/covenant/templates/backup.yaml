{{- if .Values.backup.claim -}}
{{- $files := include "covenant.files" (list . "operator" (include "covenant.backupDatabases" . | fromJson)) | fromYamlArray -}}
{{- $files = concat $files (include "covenant.backupFiles" . | fromYamlArray) -}}
{{- $nextWithin := "32d" -}}
{{- if regexMatch "^ *(@weekly|[^ ]+ +[^ ]+( +[*?](/1)?){2} )" .Values.backup.schedule }}{{ $nextWithin = "8d" }}{{ end -}}
{{- if regexMatch "^ *(@(hourly|daily|midnight)|[^ ]+ +[^ ]+( +[*?](/1)?){3}) *$" .Values.backup.schedule }}{{ $nextWithin = "36h" }}{{ end -}}
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "covenant.metadata" (list . "-backup" "backup") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  timeZone: {{ quote .Values.backup.timeZone }}
  concurrencyPolicy: Forbid
  suspend: {{ .Values.maintenance }}
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        metadata:
          labels: {{- include "covenant.selector" (list . "backup") | nindent 12 }}
          annotations: {{ toJson .Values.podAnnotations }}
        spec:
          {{- include "covenant.pod" (list . "backup") | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "covenant.container" (list . (include "covenant.image" (list . "-tools"))) | nindent 14 }}
              command:
                - bash
                - -euc
                - |
                  covenant backup --site --to "/backups/$NAME-$(date --utc +%Y%m%dT%H%M%SZ)"
                  {{- range .Values.backup.leaveOut }} --leave-out {{ replace "'" "'\\''" . | squote }}{{ end }}
                  printf '%s\n' "/backups/$NAME"-????????T??????Z | head --lines "-$KEEP" | xargs --no-run-if-empty rm -r
              env:
                - { name: NAME, value: {{ include "covenant.name" . }} }
                - { name: KEEP, value: {{ int .Values.backup.keep | quote }} }
                - { name: COVENANT_NEXT_WITHIN, value: {{ .Values.backup.nextWithin | default $nextWithin | quote }} }
                - { name: COVENANT_CONFIG, value: /etc/covenant/backup.toml }
                - { name: COVENANT_ENDPOINT, value: {{ include "covenant.endpoint" . | quote }} }
                - { name: COVENANT_TLS_DIR, value: /tls }
              resources: {{ toJson .Values.backup.resources }}
              volumeMounts: {{- include "covenant.mounts" $files | trim | nindent 16 }}
          volumes: {{- include "covenant.volumes" $files | trim | nindent 12 }}
{{- end }}
