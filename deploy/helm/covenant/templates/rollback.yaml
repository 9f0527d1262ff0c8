{{- /*
A rollback renders nothing, so it passes none of the chart's checks. Helm runs this hook of the old revision first, while the
ConfigMap is still the present one, and changes nothing if it fails.
*/ -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "covenant.metadata" (list . "-rollback" "rollback") | nindent 2 }}
  annotations: { helm.sh/hook: pre-rollback, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded" }
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{- include "covenant.selector" (list . "rollback") | nindent 8 }}
      # A service mesh's sidecar would keep the job from ending.
      annotations: { sidecar.istio.io/inject: "false", linkerd.io/inject: disabled }
    spec:
      {{- include "covenant.pod" (list . "rollback") | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check
          {{- include "covenant.container" (list . (include "covenant.image" (list . ""))) | nindent 10 }}
          command:
            - bash
            - -euc
            - |
              {{- if .Values.maintenance }}
              echo "that revision is one of maintenance, and would delete pods that may have the only copy of a decision; use helm upgrade"
              exit 1
              {{- else }}
              if [ "$STORE" != "$(cat /etc/covenant/store)" ]; then
                echo "the log has left the store of that revision; use helm upgrade with today's values"
                exit 1
              fi
              {{- end }}
          env:
            - { name: STORE, value: {{ include "covenant.store" (include "covenant.log" .) | quote }} }
          resources: { requests: { cpu: 10m, memory: 16Mi }, limits: { memory: 16Mi } }
          volumeMounts: [{ name: config, mountPath: /etc/covenant, readOnly: true }]
      volumes: [{ name: config, configMap: { name: {{ include "covenant.name" . }} } }]
