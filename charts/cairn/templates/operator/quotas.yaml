{{- if (.Values.quotas).enforceClasses }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: cairn-quota-classes
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
spec:
  # Otherwise no PVC at all could be created while the API server does not know StorageQuota.
  failurePolicy: Ignore
  paramKind: {apiVersion: cairn.storage/v1alpha1, kind: StorageQuota}
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [persistentvolumeclaims]}
  variables:
    {{- range $name, $object := dict "class" "object" "before" "oldObject" }}
    - name: {{ $name }}
      expression: >-
        {{ $object }} == null ? '' : {{ $object }}.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class']
        .orValue({{ $object }}.spec.?storageClassName.orValue(''))
    {{- end }}
    {{- range $name, $object := dict "attributes" "object" "attributesBefore" "oldObject" }}
    - name: {{ $name }}
      expression: "{{ $object }} == null ? '' : {{ $object }}.spec.?volumeAttributesClassName.orValue('')"
    {{- end }}
  validations:
    - expression: >-
        !has(params.spec.classes) || variables.attributes == '' || variables.attributes == variables.attributesBefore ||
        variables.attributes in params.spec.classes
      messageExpression: >-
        'StorageQuota ' + params.metadata.name + ' does not allow the attributes class ' + variables.attributes +
        ': choose from [' + params.spec.classes.join(', ') + ']'
      reason: Forbidden
    - expression: "!has(params.spec.classes) || variables.class == variables.before || variables.class in params.spec.classes"
      messageExpression: >-
        'StorageQuota ' + params.metadata.name + ' does not allow the class ' + variables.class +
        ': choose from [' + params.spec.classes.join(', ') + ']'
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: cairn-quota-classes
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
spec:
  policyName: cairn-quota-classes
  validationActions: [Deny]
  paramRef: {selector: {}, parameterNotFoundAction: Allow}
{{- end }}
{{- $hasQuotas := (.Values.quotas).protect }}
{{- if or $hasQuotas (and (.Values.copies).enabled (not (.Values.copies).allowTenants)) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: cairn-quota-writers
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [cairn.storage], apiVersions: ["*"], operations: [CREATE, UPDATE, DELETE], resources: [{{ if $hasQuotas }}storagequotas, {{ end }}volumecopies]}
  validations:
    - expression: authorizer.group('cairn.storage').resource(request.resource.resource).check(request.operation.lowerAscii()).allowed()
      message: {{ if $hasQuotas }}StorageQuotas and {{ end }}VolumeCopies can be changed only by those who may change them in all namespaces
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: cairn-quota-writers
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
spec:
  policyName: cairn-quota-writers
  validationActions: [Deny]
{{- end }}
