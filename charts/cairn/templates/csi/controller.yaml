{{- $this := list . "csi-controller" }}
{{- $snapshots := and .Values.snapshots.enabled (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1/VolumeSnapshotClass") }}
{{- $groups := .Capabilities.APIVersions.Has "groupsnapshot.storage.k8s.io/v1/VolumeGroupSnapshotClass" }}
{{- if and (not $snapshots) (include "cairn.snapshotController" .) }}
{{- $snapshots = true }}
{{- $groups = true }}
{{- end }}
{{- /* A clone is refused while its source's replicas move. By default the next try could be 5 minutes later. */}}
{{- $provisioner := list "--extra-create-metadata" "--default-fstype=ext4" "--immediate-topology=false" "--timeout=60s" "--retry-interval-max=30s" }}
{{- if .Values.csi.storageCapacity }}
{{- /* Its objects go with the deployment, which owns the pod's owner. */}}
{{- $provisioner = concat $provisioner (list "--enable-capacity" "--capacity-ownerref-level=2" "--capacity-poll-interval=30s") }}
{{- end }}
{{- $sidecars := list
  (dict "name" "csi-provisioner" "port" 7421 "args" $provisioner)
  (dict "name" "csi-resizer" "port" 7422 "args" (list "--handle-volume-inuse-error=false" "--timeout=60s")) }}
{{- if .Values.csi.attachRequired }}
{{- $sidecars = append $sidecars (dict "name" "csi-attacher" "port" 7423 "args" (list "--timeout=60s" "--max-entries=2000")) }}
{{- end }}
{{- if $snapshots }}
{{- /* When a group backup becomes ready, its members are marked as they were at its start, until the next resync. */}}
{{- $sidecars = append $sidecars (dict "name" "csi-snapshotter" "port" 7424 "args" (list "--extra-create-metadata" "--timeout=60s" (printf "--resync-period=%s" (ternary "1m" "15m" $groups)) (printf "--feature-gates=CSIVolumeGroupSnapshot=%t" $groups))) }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cairn-csi-controller
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
spec:
  replicas: {{ .Values.csi.controller.replicas }}
  selector:
    matchLabels:
      {{- include "cairn.selector" $this | nindent 6 }}
  template:
    metadata:
      {{- include "cairn.podMetadata" (append $this dict) | nindent 6 }}
    spec:
      serviceAccountName: cairn-csi-controller
      {{- include "cairn.pullSecrets" . | nindent 6 }}
      {{- include "cairn.placement" (append $this "system-cluster-critical") | nindent 6 }}
      securityContext: {fsGroup: 65532}
      containers:
        - name: driver
          image: {{ include "cairn.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - /usr/local/bin/cairn-csi
            - controller
            - --endpoint=/csi/csi.sock
            {{- if (.Values.sharedFilesystems).enabled }}
            - --shared-filesystems
            {{- end }}
            {{- with .Values.csi.volumesPerNode }}
            - --volumes-max={{ . }}
            {{- end }}
          env:
            - {name: CAIRN_ENGINE, value: "cairn-engines:7400"}
            - {name: CAIRN_IDENTITY, value: /etc/cairn-tls}
            {{- with .Values.tracing.endpoint }}
            - {name: OTEL_EXPORTER_OTLP_ENDPOINT, value: {{ . | quote }}}
            {{- end }}
            {{- include "cairn.env" $this }}
          securityContext:
            {{- include "cairn.confined" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: health, containerPort: 7410}
          livenessProbe: {httpGet: {path: /healthz, port: 7410}, periodSeconds: 10, timeoutSeconds: 3}
          readinessProbe: {httpGet: {path: /readyz, port: 7410}, periodSeconds: 5, timeoutSeconds: 3}
          resources:
            {{- toYaml .Values.csi.controller.resources | nindent 12 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: identity, mountPath: /etc/cairn-tls, readOnly: true}
            - {name: targets, mountPath: /etc/cairn-backup-targets, readOnly: true}
            {{- include "cairn.backupMounts" . }}
        {{- range $sidecars }}
        - name: {{ .name }}
          image: {{ include "cairn.image" $ }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command:
            - /usr/local/bin/{{ .name }}
            - --csi-address=/csi/csi.sock
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --leader-election
            - --leader-election-namespace=$(NAMESPACE)
            {{- if eq .name "csi-attacher" }}
            # The leader may be on the node that dies: the next one has to be there before its volumes are needed.
            - --leader-election-lease-duration=6s
            - --leader-election-renew-deadline=4s
            {{- else }}
            # No failover waits for this one, and it exits if a slow API server misses the deadline.
            - --leader-election-lease-duration=15s
            - --leader-election-renew-deadline=12s
            {{- end }}
            - --leader-election-retry-period=1s
            - --http-endpoint=:{{ .port }}
            {{- range .args }}
            - {{ . }}
            {{- end }}
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          securityContext:
            {{- include "cairn.confined" $ | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          # It answers only once the driver has reached the engines. Restarts meanwhile would add up to five minutes of back-off.
          startupProbe: {httpGet: {path: /healthz/leader-election, port: {{ .port }}}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 43200}
          livenessProbe: {httpGet: {path: /healthz/leader-election, port: {{ .port }}}, periodSeconds: 20, timeoutSeconds: 5}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
        {{- if include "cairn.changedBlocks" . }}
        - name: csi-snapshot-metadata
          image: {{ include "cairn.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - /usr/local/bin/csi-snapshot-metadata
            - --csi-address=/csi/csi.sock
            - --port=7425
            - --http-endpoint=:7426
            - --tls-cert=/etc/changed-blocks/tls.crt
            - --tls-key=/etc/changed-blocks/tls.key
          securityContext:
            {{- include "cairn.confined" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: changed-blocks, mountPath: /etc/changed-blocks, readOnly: true}
        {{- end }}
      volumes:
        {{- if include "cairn.changedBlocks" . }}
        - name: changed-blocks
          secret: {secretName: cairn-snapshot-metadata, defaultMode: 0440}
        {{- end }}
        - name: socket
          emptyDir: {}
        # Made by the operator.
        - name: identity
          secret: {secretName: cairn-csi-controller, defaultMode: 0440}
        - name: targets
          secret: {secretName: cairn-backup-targets, optional: true, defaultMode: 0440}
        {{- include "cairn.backupVolumes" . }}
