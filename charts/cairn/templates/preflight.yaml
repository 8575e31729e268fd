{{- if (.Values.preflight).enabled }}
{{- $this := list . "preflight" }}
{{- $addresses := dict }}
{{- range $node := (lookup "v1" "Node" "" "").items }}
{{- range .status.conditions }}
{{- if and (eq .type "Ready") (eq .status "True") (eq $node.status.nodeInfo.operatingSystem "linux") }}
{{- range reverse $node.status.addresses }}
{{- if eq .type "InternalIP" }}{{ $_ := set $addresses $node.metadata.name .address }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- $isOpenShift := .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
{{- if $isOpenShift }}
{{- /* The chart's own accounts do not exist yet. */}}
{{- $hook := dict "helm.sh/hook" "pre-install" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cairn-preflight
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
  annotations: {{ toJson $hook }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cairn-preflight
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
  annotations: {{ toJson $hook }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:openshift:scc:privileged"}
subjects:
  - {kind: ServiceAccount, name: cairn-preflight, namespace: {{ .Release.Namespace }}}
---
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: cairn-preflight
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
  annotations: {helm.sh/hook: pre-install}
spec:
  # A pod on each ready node. Where Helm cannot list them, as in `helm template`, one node is checked, and no network.
  completions: {{ max 1 (len $addresses) }}
  parallelism: {{ max 1 (len $addresses) }}
  completionMode: Indexed
  backoffLimitPerIndex: 0
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      {{- include "cairn.podMetadata" (append $this dict) | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- if $isOpenShift }}
      serviceAccountName: cairn-preflight
      {{- end }}
      automountServiceAccountToken: false
      hostNetwork: true
      hostPID: true
      {{- include "cairn.pullSecrets" . | nindent 6 }}
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
        - operator: Exists
      {{- with $addresses }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              {{- range $name, $_ := . }}
              - matchFields: [{key: metadata.name, operator: In, values: [{{ $name | quote }}]}]
              {{- end }}
      {{- end }}
      containers:
        - name: preflight
          image: {{ include "cairn.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - cairn
            - preflight
            - --timeout=2m
            - --kubelet-dir={{ .Values.kubeletDir }}
            {{- with $addresses }}
            - --peers={{ values . | sortAlpha | join "," }}
            {{- end }}
          securityContext: {privileged: true}
          # A port of the host keeps the pods apart.
          ports:
            - {containerPort: 7401, hostPort: 7401}
          volumeMounts:
            - {name: dev, mountPath: /dev}
      volumes:
        - name: dev
          hostPath: {path: /dev, type: Directory}
{{- end }}
