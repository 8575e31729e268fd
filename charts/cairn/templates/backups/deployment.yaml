{{- if (.Values.backups).enabled }}
{{- $this := list . "backup" }}
# The pod below fills it: each target with its credentials and its key.
apiVersion: v1
kind: Secret
metadata:
  name: cairn-backup-targets
  annotations:
    # It may hold the last key to a repository.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cairn-backup
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "cairn.selector" $this | nindent 6 }}
  template:
    metadata:
      {{- include "cairn.podMetadata" (append $this dict) | nindent 6 }}
    spec:
      serviceAccountName: cairn-backup
      {{- include "cairn.pullSecrets" . | nindent 6 }}
      {{- include "cairn.placement" (append $this "") | nindent 6 }}
      securityContext: {fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
      containers:
        - name: backup
          image: {{ include "cairn.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/local/bin/cairn-operator, backups]
          env:
            {{- with (.Values.hooks).namespaces }}
            - {name: CAIRN_HOOK_NAMESPACES, value: {{ join "," (uniq .) | quote }}}
            {{- with $.Values.hooks.deadline }}
            - {name: CAIRN_HOOK_DEADLINE, value: {{ quote . }}}
            {{- end }}
            {{- end }}
            {{- with .Values.backups.jobs }}
            - {name: CAIRN_BACKUP_JOBS, value: {{ int64 . | quote }}}
            {{- end }}
            {{- if (.Values.copies).enabled }}
            - {name: CAIRN_COPIES, value: "true"}
            {{- end }}
            - {name: CAIRN_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: CAIRN_CONFIG, value: /run/cairn-backup/config.toml}
            {{- include "cairn.env" $this }}
          securityContext:
            {{- include "cairn.confined" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: metrics, containerPort: 7413}
          livenessProbe: {httpGet: {path: /healthz, port: metrics}, periodSeconds: 20, timeoutSeconds: 5, initialDelaySeconds: 20}
          resources:
            {{- toYaml .Values.backups.resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /run/cairn-backup}
            - {name: identity, mountPath: /etc/cairn-tls, readOnly: true}
            - {name: metrics-token, mountPath: /etc/cairn-metrics, readOnly: true}
            {{- include "cairn.backupMounts" . }}
      volumes:
        # The operator creates it.
        - name: metrics-token
          secret: {secretName: cairn-metrics, optional: true}
        - name: config
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        # It asks engines for the same as the CSI controller does.
        - name: identity
          secret: {secretName: cairn-csi-controller, defaultMode: 0440}
        {{- include "cairn.backupVolumes" . }}
{{- end }}
