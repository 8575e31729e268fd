{{- /* Rules that values.schema.json cannot express, or not with a useful message. */}}
{{- with (.Values.cluster.spec).engine }}
{{- $warning := int (.warningPercent | default 80) }}
{{- $alarm := int (.alarmPercent | default 90) }}
{{- if ge $warning $alarm }}
{{- fail (printf "cluster.spec.engine: warningPercent (%d) must be below alarmPercent (%d)" $warning $alarm) }}
{{- end }}
{{- end }}
{{- $definition := first (.Files.Get "files/crds/storagepools.yaml" | fromYaml).spec.versions }}
{{- $path := $definition.schema.openAPIV3Schema.properties.spec.properties.directory.properties.path }}
{{- $reserved := last (get $path "x-kubernetes-validations") }}
{{- range $place, $_ := .Values.pools }}
{{- $spec := .spec | default dict }}
{{- if regexMatch ($reserved.rule | trimPrefix "!self.matches('" | trimSuffix "')") (($spec.directory).path | default "") }}
{{- fail (printf "the pool %s cannot be in %s: %s" .name $spec.directory.path $reserved.message) }}
{{- end }}
{{- $selector := $spec.selector | default dict }}
{{- /* The CRD has no such rule: a stored pool that breaks it could no longer be updated. */}}
{{- if and $selector.minSize $selector.maxSize }}
{{- if gt (include "cairn.bytes" $selector.minSize | float64) (include "cairn.bytes" $selector.maxSize | float64) }}
{{- fail (printf "pools[%d].spec.selector: minSize (%s) must not be above maxSize (%s), or the pool %s matches no device" $place $selector.minSize $selector.maxSize .name) }}
{{- end }}
{{- end }}
{{- if and $spec.directory (or $spec.claim $spec.regions (compact (values (omit $selector "nodes" "nodeLabels"))) (kindIs "bool" $selector.rotational)) }}
{{- fail (printf "the pool %s has a directory and selects devices: remove `directory`, or else claim, regions and the selector's fields for devices" .name) }}
{{- end }}
{{- end }}
