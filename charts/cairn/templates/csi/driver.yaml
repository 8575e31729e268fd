apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.cairn.storage
  annotations:
    # Where `kubectl cairn` looks for pods.
    cairn.storage/namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "cairn.labels" (list . "csi") | nindent 4 }}
spec:
  # The engines track attachments, and fence the previous node: no VolumeAttachment can be stuck.
  attachRequired: {{ .Values.csi.attachRequired }}
  podInfoOnMount: true
  fsGroupPolicy: File
  # Each volume is a device of its own, so that a pod's SELinux label can be an option of the mount.
  seLinuxMount: true
  storageCapacity: {{ .Values.csi.storageCapacity }}
  volumeLifecycleModes: [Persistent{{ if .Values.csi.inlineVolumes }}, Ephemeral{{ end }}]
