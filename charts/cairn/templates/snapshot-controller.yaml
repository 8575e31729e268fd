{{- if include "cairn.snapshotController" . }}
{{- $this := list . "snapshot-controller" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cairn-snapshot-controller
  {{- include "cairn.accountAnnotations" $this }}
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-snapshot-controller
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, update]
  - apiGroups: [""]
    resources: [events]
    verbs: [create, update, patch]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [create, delete]
  {{- range $group, $kind := dict "snapshot.storage.k8s.io" "volumesnapshot" "groupsnapshot.storage.k8s.io" "volumegroupsnapshot" }}
  - apiGroups: [{{ $group }}]
    resources: [{{ $kind }}classes]
    verbs: [get, list, watch]
  - apiGroups: [{{ $group }}]
    resources: [{{ $kind }}s, {{ $kind }}s/status, {{ $kind }}contents/status]
    verbs: [get, list, watch, update, patch]
  - apiGroups: [{{ $group }}]
    resources: [{{ $kind }}contents]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [{{ $group }}]
    resources: [{{ $kind }}classes]
    resourceNames: [cairn]
    verbs: [create, patch]
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [{{ $kind }}s.{{ $group }}, {{ $kind }}contents.{{ $group }}, {{ $kind }}classes.{{ $group }}]
    verbs: [get, list, watch, create, patch]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cairn-snapshot-controller
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update]
{{- range list "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ . }}Binding
metadata:
  name: cairn-snapshot-controller
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ . }}, name: cairn-snapshot-controller}
subjects:
  - {kind: ServiceAccount, name: cairn-snapshot-controller, namespace: {{ $.Release.Namespace }}}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cairn-snapshot-controller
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
      serviceAccountName: cairn-snapshot-controller
      {{- include "cairn.pullSecrets" . | nindent 6 }}
      {{- include "cairn.placement" (append $this "system-cluster-critical") | nindent 6 }}
      initContainers:
        - name: crds
          image: {{ include "cairn.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - /usr/local/bin/cairn-operator
            - snapshot-api
            - /usr/share/cairn/snapshot-crds
            {{- /* Helm cannot create objects of a kind that is new to the cluster. It adopts these, and must never have to change a field of theirs. */}}
            {{- $owner := dict "meta.helm.sh/release-name" .Release.Name "meta.helm.sh/release-namespace" .Release.Namespace "helm.sh/resource-policy" "keep" }}
            {{- $metadata := dict "name" "cairn" "annotations" $owner "labels" (dict "app.kubernetes.io/managed-by" .Release.Service) }}
            {{- range $api := include "cairn.snapshotApis" . | fromYamlArray }}
            {{- if not ($.Capabilities.APIVersions.Has $api) }}
            - {{ set (include "cairn.snapshotClass" (list $ $api) | fromYaml) "metadata" $metadata | toJson | quote }}
            {{- end }}
            {{- end }}
          securityContext:
            {{- include "cairn.confined" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml .Values.snapshots.controller.resources | nindent 12 }}
      containers:
        - name: controller
          image: {{ include "cairn.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - /usr/local/bin/snapshot-controller
            - --leader-election
            - --leader-election-namespace=$(NAMESPACE)
            - --feature-gates=CSIVolumeGroupSnapshot=true
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            {{- include "cairn.env" $this }}
          securityContext:
            {{- include "cairn.confined" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml .Values.snapshots.controller.resources | nindent 12 }}
{{- end }}
