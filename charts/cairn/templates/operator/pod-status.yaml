{{- /*
An engine's pod asks for its certificate in its status, and gets it, the trusted CAs and its configuration in annotations. A write to
`pods/status` can change both, and labels too, and the node agents of many network plugins may do that in all namespaces. Only admission
knows who writes. operator/src/pki/pods.rs has the argument.
*/}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: cairn-pod-status
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods/status]}
  variables:
    # Such a user can replace the pod's image, and so gains nothing from its status.
    - name: mayPatchPod
      expression: authorizer.group('').resource('pods').namespace(request.namespace).name(request.name).check('patch').allowed()
    # Kubelets that share one identity cannot be told apart.
    - name: isItsKubelet
      expression: >-
        request.userInfo.username.startsWith('system:node:')
        ? request.userInfo.username == 'system:node:' + oldObject.spec.?nodeName.orValue('')
        : 'system:nodes' in request.userInfo.?groups.orValue([])
    {{- range $name, $object := dict "reported" "object" "reportedBefore" "oldObject" }}
    - name: {{ $name }}
      expression: >-
        [{{ $object }}.?status.?hostIP.orValue(''), {{ $object }}.?status.?podIP.orValue('')] +
        {{ $object }}.?status.?podIPs.orValue([]).map(one, one.ip) +
        {{ $object }}.?status.?initContainerStatuses.orValue([]).map(one, one.name + ':' + one.?state.?terminated.?message.orValue(''))
    {{- end }}
  validations:
    - expression: >-
        variables.isItsKubelet || oldObject.metadata.?labels[?'app.kubernetes.io/name'].orValue('') != 'cairn' ||
        variables.reported == variables.reportedBefore || variables.mayPatchPod
      message: only the kubelet of its node may report the addresses and the certificate request of a Cairn pod
      reason: Forbidden
    {{- range $field := list "annotations" "labels" }}
    - expression: >-
        [object.metadata.?{{ $field }}.orValue({}), oldObject.metadata.?{{ $field }}.orValue({})].all(keys, keys.all(key,
        !(key.startsWith('cairn.storage/') || key.startsWith('app.kubernetes.io/')) ||
        object.metadata.?{{ $field }}[?key] == oldObject.metadata.?{{ $field }}[?key])) || variables.mayPatchPod
      message: the {{ $field }} that Cairn relies on cannot be changed through a pod's status
      reason: Forbidden
    {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: cairn-pod-status
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
spec:
  policyName: cairn-pod-status
  validationActions: [Deny]
