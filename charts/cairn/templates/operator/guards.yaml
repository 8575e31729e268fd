# The eviction API ignores the PodDisruptionBudget of a pod that is pending or has ended. The operator deletes such a guard pod once its
# node's drain is approved, so one that exists must not be evicted.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: cairn-guards
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
spec:
  paramKind: {apiVersion: v1, kind: Pod}
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods/eviction]}
  matchConditions:
    - {name: guard, expression: "request.name.startsWith('cairn-guard-')"}
  validations:
    - expression: >-
        params.metadata.name != request.name || has(params.metadata.deletionTimestamp) ||
        !(params.?status.?phase.orValue('Pending') in ['Pending', 'Succeeded', 'Failed'])
      message: >-
        this guard pod is not running, and Cairn has not approved the drain of its node: leave the node cordoned, and repeat
        the drain when its StorageNode has the condition MayLeave
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: cairn-guards
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
spec:
  policyName: cairn-guards
  validationActions: [Deny]
  paramRef:
    namespace: {{ .Release.Namespace | quote }}
    selector:
      matchLabels: {app.kubernetes.io/name: cairn, app.kubernetes.io/component: guard}
    parameterNotFoundAction: Allow
