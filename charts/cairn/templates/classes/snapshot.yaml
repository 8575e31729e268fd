{{- range $api := include "cairn.snapshotApis" . | fromYamlArray }}
{{- if and $.Values.snapshots.enabled ($.Capabilities.APIVersions.Has $api) }}
---
{{ include "cairn.snapshotClass" (list $ $api) }}
{{- end }}
{{- end }}
