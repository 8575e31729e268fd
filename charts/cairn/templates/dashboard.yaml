{{- if (.Values.dashboard).enabled }}
{{- $this := list . "dashboard" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: cairn-dashboard
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
data:
  config.toml: |
    current = "here"
    [contexts.here]
    engines = ["cairn-engines.{{ .Release.Namespace }}.svc:7400"]
    identity = "/etc/cairn-tls"
---
# It listens on its pod's loopback, and has no Service: the only way in is `kubectl port-forward`, which Kubernetes authorises.
# Every user of that machine can reach a forwarded port, so a browser also needs the one-time link from the pod's log.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cairn-dashboard
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "cairn.selector" $this | nindent 6 }}
  template:
    metadata:
      # A mesh's proxy would lead the network to loopback.
      {{- include "cairn.podMetadata" (append $this (dict "sidecar.istio.io/inject" "false" "linkerd.io/inject" "disabled")) | nindent 6 }}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      {{- include "cairn.pullSecrets" . | nindent 6 }}
      {{- include "cairn.placement" (append $this "") | nindent 6 }}
      securityContext: {fsGroup: 65532}
      containers:
        - name: dashboard
          image: {{ include "cairn.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- /* An upgrade with --reuse-values may lack the value. */}}
          {{- $isOpen := eq (toString .Values.dashboard.signIn) "false" }}
          command: [/usr/local/bin/cairn, dashboard, --read-only, {{ ternary "--no-sign-in" "--unattended" $isOpen }}, --port=7480]
          {{- with .Values.dashboard.name }}
          args: [{{ printf "--name=%s" . | quote }}]
          {{- end }}
          env:
            - {name: CAIRN_CONFIG, value: /etc/cairn-dashboard/config.toml}
            {{- include "cairn.env" $this }}
          securityContext:
            {{- include "cairn.confined" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml .Values.dashboard.resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/cairn-dashboard, readOnly: true}
            - {name: identity, mountPath: /etc/cairn-tls, readOnly: true}
      volumes:
        - name: config
          configMap: {name: cairn-dashboard}
        # Engines let this certificate change nothing.
        - name: identity
          secret: {secretName: cairn-viewer, defaultMode: 0440}
{{- end }}
