{{- /*
Refuses values that the existing volumes contradict, before anything is changed. The ConfigMap of members.yaml outlives
the release, and tells what the volumes were used with. The claims are read only if that differs from the values, so an
ordinary installation needs no permission for them. `helm template` finds nothing here.
*/ -}}

{{- /* Takes a quantity, such as 1.5Gi. Kubernetes stores 2.2Gi, which is no whole number of bytes, with the unit m. */ -}}
{{- define "kvorum.bytes" -}}
{{- $units := dict "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[A-Za-z]*$" .)) | int64 -}}
{{- end -}}

{{- /* The values of `storage`, as the ConfigMap records them. */ -}}
{{- define "kvorum.storage" -}}
{{- dict "class" (.Values.storage.class | default "") "size" .Values.storage.size | toJson -}}
{{- end -}}

{{- $name := include "kvorum.name" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $kubectl := printf "kubectl -n %s" $namespace -}}
{{- $size := include "kvorum.bytes" .Values.storage.size | int64 -}}
{{- $class := .Values.storage.class | default "" -}}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name -}}
{{- $before := (lookup "v1" "ConfigMap" $namespace (printf "%s-members" $name)).data | default dict -}}
{{- $members := get $before "initial-cluster" | splitList "," | compact -}}
{{- $url := include "kvorum.peerURL" (list . (printf "%s-0" $name)) -}}
{{- $oldURL := first $members | default "" | splitList "=" | last -}}
{{- $moves := and $members (ne $oldURL $url) -}}
{{- $shrinks := gt (len $members) (int .Values.replicas) -}}

{{- $claims := list -}}
{{- if and (not $set) (or $moves $shrinks (ne (get $before "storage") (include "kvorum.storage" .))) -}}
{{- range $ordinal, $_ := $members -}}
{{- with lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-%d" $name $ordinal) -}}
{{- if not .metadata.deletionTimestamp -}}
{{- $claims = append $claims (set . "ordinal" $ordinal) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- $otherWays := "restore a backup into a second release (docs/install/kubernetes.md#restore). If the cluster has never run, uninstall it, delete its PersistentVolumeClaims, and install it again" -}}

{{- if and $moves (or $set $claims) -}}
{{- fail (printf "peerTLS.enabled and clusterDomain are fixed: the volumes know %s-0 as %s, not as %s. Keep these values, or %s" $name $oldURL $url $otherWays) -}}
{{- end -}}

{{- $enlarge := printf "To enlarge the volumes, run these commands, and then repeat this one:\n  %s get pvc -o name --selector app.kubernetes.io/instance=%s,app.kubernetes.io/component=member | xargs %s patch -p '{\"spec\": {\"resources\": {\"requests\": {\"storage\": \"%s\"}}}}'\n  %s delete statefulset %s --cascade=orphan --ignore-not-found" $kubectl .Release.Name $kubectl .Values.storage.size $kubectl $name -}}
{{- $otherClass := print "storage.class is fixed: the volumes have the class %q. Keep it, or " $otherWays -}}

{{- /* The hook accepts the restore that the data came from. Only here does it show that it is requested a second time. */ -}}
{{- $settings := include "kvorum.allSettings" . | fromYaml -}}
{{- if and $set (dig "status" "readyReplicas" 0 $set) (get $settings "initial-backup") -}}
{{- range $flag, $value := pick $settings "initial-backup" "initial-backup-point" -}}
{{- if not (has (printf "--%s=%s" $flag $value) (first $set.spec.template.spec.containers).args) -}}
{{- fail (printf "restore.from restores nothing, because %s already has data. To restore, install a second release (docs/install/kubernetes.md#restore). To keep the data, omit the values of `restore`, or add:\n  --set restore.from=,restore.point=,restore.claim=,restore.envSecret=,restore.keySecret=" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- with $set -}}
{{- $template := (first .spec.volumeClaimTemplates).spec -}}
{{- $oldSize := $template.resources.requests.storage -}}
{{- if ne ($template.storageClassName | default "") $class -}}
{{- fail (printf $otherClass ($template.storageClassName | default "")) -}}
{{- else if lt $size (include "kvorum.bytes" $oldSize | int64) -}}
{{- fail (printf "storage.size: a volume cannot shrink, so keep %s" $oldSize) -}}
{{- else if gt $size (include "kvorum.bytes" $oldSize | int64) -}}
{{- fail (printf "storage.size: the volumes have %s, and a StatefulSet cannot change that. %s" $oldSize $enlarge) -}}
{{- end -}}
{{- end -}}

{{- range reverse $claims -}}
{{- $oldSize := .spec.resources.requests.storage -}}
{{- if ge .ordinal (int $.Values.replicas) -}}
{{- fail (printf "replicas: the member in the volume %s would have no pod, but count toward the quorum. Install with --set replicas=%d, and then shrink the cluster (docs/install/kubernetes.md#shrink). If that member has been removed, delete its claim:\n  %s delete pvc %s" .metadata.name (len $members) $kubectl .metadata.name) -}}
{{- else if and $class (ne (.spec.storageClassName | default "") $class) -}}
{{- fail (printf $otherClass (.spec.storageClassName | default "")) -}}
{{- else if gt $size (include "kvorum.bytes" $oldSize | int64) -}}
{{- fail (printf "storage.size: the volume %s has %s. %s" .metadata.name $oldSize $enlarge) -}}
{{- end -}}
{{- end -}}
