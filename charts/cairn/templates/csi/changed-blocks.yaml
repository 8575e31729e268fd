{{- if include "cairn.changedBlocks" . }}
{{- $this := list . "csi-controller" }}
{{- $name := "cairn-changed-blocks" }}
{{- $host := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $tls := (lookup "v1" "Secret" .Release.Namespace $name).data }}
{{- if not $tls }}
{{- $authority := genCA $name 3650 }}
{{- $server := genSignedCert $name nil (list $host) 3650 $authority }}
{{- $tls = dict "ca.crt" (b64enc $authority.Cert) "tls.crt" (b64enc $server.Cert) "tls.key" (b64enc $server.Key) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
data: {{ toJson $tls }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
spec:
  selector:
    {{- include "cairn.selector" $this | nindent 4 }}
  ports:
    - {name: grpc, port: 7425}
---
apiVersion: cbt.storage.k8s.io/v1beta1
kind: SnapshotMetadataService
metadata:
  name: csi.cairn.storage
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
spec:
  address: {{ $host }}:7425
  audience: {{ $host }}
  caCert: {{ index $tls "ca.crt" }}
{{- end }}
