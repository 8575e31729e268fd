{{- if (.Values.scheduling).preferReplicaNodes }}
---
apiVersion: v1
kind: Service
metadata:
  name: cairn-affinity
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
spec:
  selector:
    {{- include "cairn.selector" (list . "operator") | nindent 4 }}
  ports: [{name: webhook, port: 7413}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: cairn-affinity
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
webhooks:
  - name: affinity.cairn.storage
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    timeoutSeconds: 3
    # The operator adds the caBundle, and the service's secret path.
    clientConfig:
      service: {name: cairn-affinity, namespace: {{ .Release.Namespace }}, port: 7413}
    rules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
    matchConditions:
      - name: unscheduled-with-claims
        expression: "!has(object.spec.nodeName) && object.spec.?volumes.orValue([]).exists(v, has(v.persistentVolumeClaim))"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-affinity
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
rules:
  - {apiGroups: [cairn.storage], resources: [volumes], verbs: [get]}
  - {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations], resourceNames: [cairn-affinity], verbs: [patch]}
  - {apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles], resourceNames: [cairn-affinity], verbs: [get]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [cairn-affinity], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cairn-affinity
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cairn-affinity}
subjects:
  - {kind: ServiceAccount, name: cairn-operator, namespace: {{ .Release.Namespace }}}
{{- end }}
