# Any kubelet can create a mirror pod with any labels and image, and Cairn finds its own pods by their labels.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: cairn-mirror-pods
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    objectSelector:
      matchLabels: {app.kubernetes.io/name: cairn}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  validations:
    - expression: "!object.metadata.?annotations[?'kubernetes.io/config.mirror'].hasValue()"
      message: a mirror pod cannot have the label app.kubernetes.io/name=cairn in Cairn's namespace
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: cairn-mirror-pods
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
spec:
  policyName: cairn-mirror-pods
  validationActions: [Deny]
