{{- $this := list . "operator" }}
{{- $wishes := list }}
{{- /* Pools come first, so that the first engines mount their directories. */}}
{{- range .Values.pools }}
{{- $wishes = append $wishes (dict "apiVersion" "cairn.storage/v1alpha1" "kind" "StoragePool" "metadata" (dict "name" .name) "spec" .spec) }}
{{- end }}
{{- if .Values.cluster.create }}
{{- $spec := .Values.cluster.spec }}
{{- if and .Values.imagePullSecrets (not $spec.imagePullSecrets) }}
{{- $spec = merge (dict "imagePullSecrets" .Values.imagePullSecrets) $spec }}
{{- end }}
{{- if and .Values.tracing.endpoint (not $spec.tracingEndpoint) }}
{{- $spec = merge (dict "tracingEndpoint" .Values.tracing.endpoint) $spec }}
{{- end }}
{{- $wishes = append $wishes (dict "apiVersion" "cairn.storage/v1alpha1" "kind" "StorageCluster" "metadata" (dict "name" "cairn") "spec" $spec) }}
{{- end }}
# The objects that the operator makes when it starts. They are not part of the release, so that they outlive it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: cairn-wishes
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
data:
  wishes.json: {{ toJson $wishes | quote }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cairn-operator
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
spec:
  replicas: {{ .Values.operator.replicas }}
  selector:
    matchLabels:
      {{- include "cairn.selector" $this | nindent 6 }}
  template:
    metadata:
      # The annotation restarts the operator when the default objects change.
      {{- include "cairn.podMetadata" (append $this (dict "cairn.storage/wishes" (toJson $wishes | sha256sum | trunc 16))) | nindent 6 }}
    spec:
      serviceAccountName: cairn-operator
      {{- include "cairn.pullSecrets" . | nindent 6 }}
      {{- include "cairn.placement" (append $this "system-cluster-critical") | nindent 6 }}
      containers:
        - name: operator
          image: {{ include "cairn.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/local/bin/cairn-operator, run]
          env:
            {{- with .Values.operator.orphansToBinAfter }}
            - {name: CAIRN_ORPHANS_TO_BIN_AFTER, value: {{ quote . }}}
            {{- end }}
            {{- with (.Values.hooks).namespaces }}
            - {name: CAIRN_HOOK_NAMESPACES, value: {{ join "," (uniq .) | quote }}}
            {{- with $.Values.hooks.deadline }}
            - {name: CAIRN_HOOK_DEADLINE, value: {{ quote . }}}
            {{- end }}
            {{- end }}
            {{- if (.Values.quotas).enforceClasses }}
            - {name: CAIRN_QUOTA_CLASSES, value: "true"}
            {{- end }}
            {{- with (.Values.usage).labels }}
            - {name: CAIRN_USAGE_LABELS, value: {{ join "," . | quote }}}
            {{- end }}
            {{- if (.Values.scheduling).preferReplicaNodes }}
            - {name: CAIRN_PREFER_REPLICA_NODES, value: "true"}
            {{- end }}
            {{- if (.Values.branches).enabled }}
            - {name: CAIRN_BRANCHES, value: "true"}
            {{- end }}
            {{- with ((.Values.monitoring).maxAge).backupHours }}
            - {name: CAIRN_BACKUP_HOURS_MAX, value: {{ int64 . | quote }}}
            {{- end }}
            {{- with ((.Values.monitoring).maxAge).verifiedHours }}
            - {name: CAIRN_VERIFIED_HOURS_MAX, value: {{ int64 . | quote }}}
            {{- end }}
            - {name: CAIRN_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: CAIRN_POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: CAIRN_DEPLOYMENT, value: cairn-operator}
            - {name: CAIRN_IMAGE, value: {{ include "cairn.image" . | quote }}}
            - {name: CAIRN_WISHES, value: /etc/cairn/wishes.json}
            {{- if include "cairn.changedBlocks" . }}
            - {name: CAIRN_CHANGED_BLOCKS, value: cairn-changed-blocks.{{ .Release.Namespace }}.svc}
            {{- end }}
            {{- if not (include "cairn.env" $this | contains "\"name\":\"RUST_LOG\"") }}
            - {name: RUST_LOG, value: {{ .Values.operator.logLevel }}}
            {{- end }}
            {{- include "cairn.env" $this }}
          securityContext:
            {{- include "cairn.confined" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: metrics, containerPort: 7412}
          livenessProbe: {httpGet: {path: /healthz, port: metrics}, periodSeconds: 20, timeoutSeconds: 5, initialDelaySeconds: 20}
          resources:
            {{- toYaml .Values.operator.resources | nindent 12 }}
          volumeMounts:
            - {name: wishes, mountPath: /etc/cairn, readOnly: true}
            - {name: identity, mountPath: /run/cairn-operator}
            - {name: metrics-token, mountPath: /etc/cairn-metrics, readOnly: true}
      volumes:
        # The operator creates it.
        - name: metrics-token
          secret: {secretName: cairn-metrics, optional: true}
        - name: wishes
          configMap: {name: cairn-wishes}
        # Its own certificate, which no other pod has.
        - name: identity
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
