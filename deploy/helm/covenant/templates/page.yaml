{{- if .Values.page.enabled -}}
{{- $files := include "covenant.files" (list . "monitor" dict) | fromYamlArray -}}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "covenant.metadata" (list . "-page" "page") | nindent 2 }}
spec:
  # The page keeps its sessions in memory.
  replicas: 1
  selector:
    matchLabels: {{- include "covenant.selector" (list . "page") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "covenant.selector" (list . "page") | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "covenant.pod" (list . "page") | nindent 6 }}
      containers:
        - name: page
          {{- include "covenant.container" (list . (include "covenant.image" (list . ""))) | nindent 10 }}
          args: [page, "--listen=[::]:7480", --log-format=json]
          env:
            - { name: COVENANT_ENDPOINT, value: {{ include "covenant.endpoint" . | quote }} }
            - { name: COVENANT_TLS_DIR, value: /tls }
            {{- if .Values.tls.certManager }}
            - { name: COVENANT_ACCESS_FILE, value: /etc/covenant/access }
            {{- end }}
          ports: [{ name: https, containerPort: 7480 }]
          livenessProbe: { httpGet: { scheme: HTTPS, port: https, path: /sign-in }, timeoutSeconds: 5 }
          readinessProbe: { httpGet: { scheme: HTTPS, port: https, path: /sign-in }, timeoutSeconds: 5 }
          resources: {{ toJson .Values.page.resources }}
          volumeMounts: {{- include "covenant.mounts" $files | trim | nindent 12 }}
      volumes: {{- include "covenant.volumes" $files | trim | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata: {{- include "covenant.metadata" (list . "-page" "page") | nindent 2 }}
spec:
  selector: {{- include "covenant.selector" (list . "page") | nindent 4 }}
  ports: [{ name: https, port: 7480 }]
{{- end }}
