---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
  name: pelorusclusters.pelorusdb.github.io
spec:
  group: pelorusdb.github.io
  names:
    kind: PelorusCluster
    listKind: PelorusClusterList
    plural: pelorusclusters
    shortNames:
    - pelorus
    singular: peloruscluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.tablets
      name: Tablets
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Status
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: PelorusCluster is a sharded MySQL or MariaDB cluster.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          spec:
            description: ClusterSpec has the keys of a cluster file, and the settings
              of the pods.
            properties:
              antiAffinity:
                default: required
                description: |-
                  AntiAffinity keeps the tablets of a shard, and the etcd members, on different nodes. With
                  "preferred", they may share a node, whose loss can then lose acknowledged writes.
                enum:
                - required
                - preferred
                type: string
              backups:
                description: Backups locates the backup storage, and schedules the
                  backups of every keyspace.
                properties:
                  credentialsSecret:
                    description: CredentialsSecret names a Secret with environment
                      variables such as AWS_ACCESS_KEY_ID.
                    type: string
                  keep:
                    description: Keep is the number of backups to keep.
                    format: int32
                    minimum: 1
                    type: integer
                  keepFor:
                    description: KeepFor is the period that stays restorable.
                    pattern: ^(\d+d|(\d+[hms])+)$
                    type: string
                  schedule:
                    description: Schedule is a cron expression in UTC.
                    type: string
                  url:
                    description: URL is s3://BUCKET/PREFIX.
                    pattern: ^s3://
                    type: string
                  verify:
                    description: Verify restores each scheduled backup as a test.
                    type: boolean
                  volumeClaim:
                    description: VolumeClaim names a ReadWriteMany claim to use instead
                      of a URL.
                    type: string
                type: object
                x-kubernetes-validations:
                - message: exactly one of the fields in [url volumeClaim] must be
                    set
                  rule: (has(self.url)?1:0)+(has(self.volumeClaim)?1:0) == 1
              cells:
                default:
                - name: zone1
                description: Cells take the gateways, and the tablets of each shard,
                  in turn.
                items:
                  description: Cell is a group of tablets and gateways that can fail
                    together.
                  properties:
                    name:
                      pattern: ^[a-z][a-z0-9]{0,15}$
                      type: string
                    zone:
                      default: ""
                      description: Zone confines the cell to the nodes with this topology.kubernetes.io/zone.
                      maxLength: 63
                      type: string
                      x-kubernetes-validations:
                      - message: add a new cell instead
                        rule: self == oldSelf
                  required:
                  - name
                  type: object
                maxItems: 32
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              controls:
                default: 2
                description: Controls is the number of control nodes.
                format: int32
                maximum: 9
                minimum: 1
                type: integer
              cutover:
                description: Cutover says when a reshard switches traffic.
                enum:
                - automatic
                - window
                - approval
                type: string
              cutoverWindow:
                description: CutoverWindow is a period in UTC, such as "Sat,Sun 23:00-01:00".
                type: string
              drainSeconds:
                default: 600
                description: DrainSeconds is how long a terminating gateway waits
                  for statements and transactions.
                format: int32
                minimum: 1
                type: integer
              flavor:
                description: Flavor is that of the server in the image.
                enum:
                - mysql
                - mariadb
                type: string
                x-kubernetes-validations:
                - message: the flavor cannot change
                  rule: self == oldSelf
              gateways:
                default: 2
                description: Gateways is the number of gateways.
                format: int32
                maximum: 1024
                minimum: 1
                type: integer
              image:
                description: Image has Pelorus and the server. Give each build its
                  own tag.
                minLength: 1
                type: string
              imagePullSecrets:
                description: ImagePullSecrets are given to every pod.
                items:
                  description: |-
                    LocalObjectReference contains enough information to let you locate the
                    referenced object inside the same namespace.
                  properties:
                    name:
                      default: ""
                      description: |-
                        Name of the referent.
                        This field is effectively required, but due to backwards compatibility is
                        allowed to be empty. Instances of this type with an empty value here are
                        almost certainly wrong.
                        More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#names
                      type: string
                  type: object
                  x-kubernetes-map-type: atomic
                type: array
              keyspaces:
                description: Keyspaces lists the keyspaces. Removing one from the
                  list does not delete it.
                items:
                  description: Keyspace describes one keyspace.
                  properties:
                    durability:
                      description: Durability says which replicas must acknowledge
                        a commit.
                      enum:
                      - none
                      - semi_sync
                      - cross_cell
                      type: string
                    layout:
                      description: |-
                        Layout says how a number of shards becomes key ranges.
                        The default, incremental, splits the largest shards or merges the smallest neighbors.
                      enum:
                      - incremental
                      - even
                      type: string
                    name:
                      maxLength: 64
                      minLength: 1
                      type: string
                    ranges:
                      description: Ranges lists the shards by key range instead, such
                        as ["-40", "40-"].
                      items:
                        type: string
                      type: array
                    rdonly:
                      description: Rdonly is the number of tablets in each shard that
                        never become primary.
                      format: int32
                      maximum: 19
                      minimum: 0
                      type: integer
                    replicas:
                      description: Replicas is the number of replicas in each shard,
                        besides its primary. The default is 2.
                      format: int32
                      maximum: 19
                      minimum: 0
                      type: integer
                    restore:
                      description: Restore fills a new keyspace from backups. It has
                        no effect once the keyspace exists.
                      properties:
                        cluster:
                          description: Cluster is that cluster's ID.
                          type: string
                        keyspace:
                          description: Keyspace is the keyspace that was backed up.
                          type: string
                        toTime:
                          description: ToTime defaults to the latest restorable time.
                          format: date-time
                          type: string
                        url:
                          description: URL locates the backup storage of another cluster.
                          type: string
                      required:
                      - keyspace
                      type: object
                    shards:
                      description: Shards is the number of shards. Changing it starts
                        a reshard.
                      format: int32
                      maximum: 1024
                      minimum: 1
                      type: integer
                    trashPeriod:
                      description: TrashPeriod is how long DROP and TRUNCATE can be
                        undone. Without it, the setting stays.
                      pattern: ^(\d+d|(\d+[hms])+)$
                      type: string
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: exactly one of the fields in [shards ranges] must be
                      set
                    rule: (has(self.shards)?1:0)+(has(self.ranges)?1:0) == 1
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              parallelRestarts:
                description: ParallelRestarts is the number of shards that may restart
                  a tablet at once.
                format: int32
                minimum: 1
                type: integer
              pods:
                description: Pods has the settings of each role's pods. A change restarts
                  them one at a time.
                properties:
                  control:
                    description: Pod has the settings of one role's pods.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        type: object
                      env:
                        additionalProperties:
                          type: string
                        description: 'Env can set the role''s other flags, as in PELORUS_GATEWAY_REQUIRE_TLS:
                          "true".'
                        type: object
                      labels:
                        additionalProperties:
                          type: string
                        type: object
                      nodeSelector:
                        additionalProperties:
                          type: string
                        type: object
                      priorityClassName:
                        type: string
                      resources:
                        description: Resources are those of the container. A tablet's
                          buffer pool gets half of its memory request.
                        properties:
                          claims:
                            description: |-
                              Claims lists the names of resources, defined in spec.resourceClaims,
                              that are used by this container.

                              This field depends on the
                              DynamicResourceAllocation feature gate.

                              This field is immutable. It can only be set for containers.
                            items:
                              description: ResourceClaim references one entry in PodSpec.ResourceClaims.
                              properties:
                                name:
                                  description: |-
                                    Name must match the name of one entry in pod.spec.resourceClaims of
                                    the Pod where this field is used. It makes that resource available
                                    inside a container.
                                  type: string
                                request:
                                  description: |-
                                    Request is the name chosen for a request in the referenced claim.
                                    If empty, everything from the claim is made available, otherwise
                                    only the result of this request.
                                  type: string
                              required:
                              - name
                              type: object
                            type: array
                            x-kubernetes-list-map-keys:
                            - name
                            x-kubernetes-list-type: map
                          limits:
                            additionalProperties:
                              anyOf:
                              - type: integer
                              - type: string
                              pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                              x-kubernetes-int-or-string: true
                            description: |-
                              Limits describes the maximum amount of compute resources allowed.
                              More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/
                            type: object
                          requests:
                            additionalProperties:
                              anyOf:
                              - type: integer
                              - type: string
                              pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                              x-kubernetes-int-or-string: true
                            description: |-
                              Requests describes the minimum amount of compute resources required.
                              If Requests is omitted for a container, it defaults to Limits if that is explicitly specified,
                              otherwise to an implementation-defined value. Requests cannot exceed Limits.
                              More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/
                            type: object
                        type: object
                      secrets:
                        description: Secrets are mounted at /secrets/NAME, for flags
                          that name a file.
                        items:
                          type: string
                        type: array
                      serviceAccountName:
                        type: string
                      tolerations:
                        items:
                          description: |-
                            The pod this Toleration is attached to tolerates any taint that matches
                            the triple <key,value,effect> using the matching operator <operator>.
                          properties:
                            effect:
                              description: |-
                                Effect indicates the taint effect to match. Empty means match all taint effects.
                                When specified, allowed values are NoSchedule, PreferNoSchedule and NoExecute.
                              type: string
                            key:
                              description: |-
                                Key is the taint key that the toleration applies to. Empty means match all taint keys.
                                If the key is empty, operator must be Exists; this combination means to match all values and all keys.
                              type: string
                            operator:
                              description: |-
                                Operator represents a key's relationship to the value.
                                Valid operators are Exists, Equal, Lt, and Gt. Defaults to Equal.
                                Exists is equivalent to wildcard for value, so that a pod can
                                tolerate all taints of a particular category.
                                Lt and Gt perform numeric comparisons (requires feature gate TaintTolerationComparisonOperators).
                              type: string
                            tolerationSeconds:
                              description: |-
                                TolerationSeconds represents the period of time the toleration (which must be
                                of effect NoExecute, otherwise this field is ignored) tolerates the taint. By default,
                                it is not set, which means tolerate the taint forever (do not evict). Zero and
                                negative values will be treated as 0 (evict immediately) by the system.
                              format: int64
                              type: integer
                            value:
                              description: |-
                                Value is the taint value the toleration matches to.
                                If the operator is Exists, the value should be empty, otherwise just a regular string.
                              type: string
                          type: object
                        type: array
                    type: object
                  gateway:
                    description: Pod has the settings of one role's pods.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        type: object
                      env:
                        additionalProperties:
                          type: string
                        description: 'Env can set the role''s other flags, as in PELORUS_GATEWAY_REQUIRE_TLS:
                          "true".'
                        type: object
                      labels:
                        additionalProperties:
                          type: string
                        type: object
                      nodeSelector:
                        additionalProperties:
                          type: string
                        type: object
                      priorityClassName:
                        type: string
                      resources:
                        description: Resources are those of the container. A tablet's
                          buffer pool gets half of its memory request.
                        properties:
                          claims:
                            description: |-
                              Claims lists the names of resources, defined in spec.resourceClaims,
                              that are used by this container.

                              This field depends on the
                              DynamicResourceAllocation feature gate.

                              This field is immutable. It can only be set for containers.
                            items:
                              description: ResourceClaim references one entry in PodSpec.ResourceClaims.
                              properties:
                                name:
                                  description: |-
                                    Name must match the name of one entry in pod.spec.resourceClaims of
                                    the Pod where this field is used. It makes that resource available
                                    inside a container.
                                  type: string
                                request:
                                  description: |-
                                    Request is the name chosen for a request in the referenced claim.
                                    If empty, everything from the claim is made available, otherwise
                                    only the result of this request.
                                  type: string
                              required:
                              - name
                              type: object
                            type: array
                            x-kubernetes-list-map-keys:
                            - name
                            x-kubernetes-list-type: map
                          limits:
                            additionalProperties:
                              anyOf:
                              - type: integer
                              - type: string
                              pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                              x-kubernetes-int-or-string: true
                            description: |-
                              Limits describes the maximum amount of compute resources allowed.
                              More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/
                            type: object
                          requests:
                            additionalProperties:
                              anyOf:
                              - type: integer
                              - type: string
                              pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                              x-kubernetes-int-or-string: true
                            description: |-
                              Requests describes the minimum amount of compute resources required.
                              If Requests is omitted for a container, it defaults to Limits if that is explicitly specified,
                              otherwise to an implementation-defined value. Requests cannot exceed Limits.
                              More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/
                            type: object
                        type: object
                      secrets:
                        description: Secrets are mounted at /secrets/NAME, for flags
                          that name a file.
                        items:
                          type: string
                        type: array
                      serviceAccountName:
                        type: string
                      tolerations:
                        items:
                          description: |-
                            The pod this Toleration is attached to tolerates any taint that matches
                            the triple <key,value,effect> using the matching operator <operator>.
                          properties:
                            effect:
                              description: |-
                                Effect indicates the taint effect to match. Empty means match all taint effects.
                                When specified, allowed values are NoSchedule, PreferNoSchedule and NoExecute.
                              type: string
                            key:
                              description: |-
                                Key is the taint key that the toleration applies to. Empty means match all taint keys.
                                If the key is empty, operator must be Exists; this combination means to match all values and all keys.
                              type: string
                            operator:
                              description: |-
                                Operator represents a key's relationship to the value.
                                Valid operators are Exists, Equal, Lt, and Gt. Defaults to Equal.
                                Exists is equivalent to wildcard for value, so that a pod can
                                tolerate all taints of a particular category.
                                Lt and Gt perform numeric comparisons (requires feature gate TaintTolerationComparisonOperators).
                              type: string
                            tolerationSeconds:
                              description: |-
                                TolerationSeconds represents the period of time the toleration (which must be
                                of effect NoExecute, otherwise this field is ignored) tolerates the taint. By default,
                                it is not set, which means tolerate the taint forever (do not evict). Zero and
                                negative values will be treated as 0 (evict immediately) by the system.
                              format: int64
                              type: integer
                            value:
                              description: |-
                                Value is the taint value the toleration matches to.
                                If the operator is Exists, the value should be empty, otherwise just a regular string.
                              type: string
                          type: object
                        type: array
                    type: object
                  tablet:
                    description: Pod has the settings of one role's pods.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        type: object
                      env:
                        additionalProperties:
                          type: string
                        description: 'Env can set the role''s other flags, as in PELORUS_GATEWAY_REQUIRE_TLS:
                          "true".'
                        type: object
                      labels:
                        additionalProperties:
                          type: string
                        type: object
                      nodeSelector:
                        additionalProperties:
                          type: string
                        type: object
                      priorityClassName:
                        type: string
                      resources:
                        description: Resources are those of the container. A tablet's
                          buffer pool gets half of its memory request.
                        properties:
                          claims:
                            description: |-
                              Claims lists the names of resources, defined in spec.resourceClaims,
                              that are used by this container.

                              This field depends on the
                              DynamicResourceAllocation feature gate.

                              This field is immutable. It can only be set for containers.
                            items:
                              description: ResourceClaim references one entry in PodSpec.ResourceClaims.
                              properties:
                                name:
                                  description: |-
                                    Name must match the name of one entry in pod.spec.resourceClaims of
                                    the Pod where this field is used. It makes that resource available
                                    inside a container.
                                  type: string
                                request:
                                  description: |-
                                    Request is the name chosen for a request in the referenced claim.
                                    If empty, everything from the claim is made available, otherwise
                                    only the result of this request.
                                  type: string
                              required:
                              - name
                              type: object
                            type: array
                            x-kubernetes-list-map-keys:
                            - name
                            x-kubernetes-list-type: map
                          limits:
                            additionalProperties:
                              anyOf:
                              - type: integer
                              - type: string
                              pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                              x-kubernetes-int-or-string: true
                            description: |-
                              Limits describes the maximum amount of compute resources allowed.
                              More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/
                            type: object
                          requests:
                            additionalProperties:
                              anyOf:
                              - type: integer
                              - type: string
                              pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                              x-kubernetes-int-or-string: true
                            description: |-
                              Requests describes the minimum amount of compute resources required.
                              If Requests is omitted for a container, it defaults to Limits if that is explicitly specified,
                              otherwise to an implementation-defined value. Requests cannot exceed Limits.
                              More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/
                            type: object
                        type: object
                      secrets:
                        description: Secrets are mounted at /secrets/NAME, for flags
                          that name a file.
                        items:
                          type: string
                        type: array
                      serviceAccountName:
                        type: string
                      tolerations:
                        items:
                          description: |-
                            The pod this Toleration is attached to tolerates any taint that matches
                            the triple <key,value,effect> using the matching operator <operator>.
                          properties:
                            effect:
                              description: |-
                                Effect indicates the taint effect to match. Empty means match all taint effects.
                                When specified, allowed values are NoSchedule, PreferNoSchedule and NoExecute.
                              type: string
                            key:
                              description: |-
                                Key is the taint key that the toleration applies to. Empty means match all taint keys.
                                If the key is empty, operator must be Exists; this combination means to match all values and all keys.
                              type: string
                            operator:
                              description: |-
                                Operator represents a key's relationship to the value.
                                Valid operators are Exists, Equal, Lt, and Gt. Defaults to Equal.
                                Exists is equivalent to wildcard for value, so that a pod can
                                tolerate all taints of a particular category.
                                Lt and Gt perform numeric comparisons (requires feature gate TaintTolerationComparisonOperators).
                              type: string
                            tolerationSeconds:
                              description: |-
                                TolerationSeconds represents the period of time the toleration (which must be
                                of effect NoExecute, otherwise this field is ignored) tolerates the taint. By default,
                                it is not set, which means tolerate the taint forever (do not evict). Zero and
                                negative values will be treated as 0 (evict immediately) by the system.
                              format: int64
                              type: integer
                            value:
                              description: |-
                                Value is the taint value the toleration matches to.
                                If the operator is Exists, the value should be empty, otherwise just a regular string.
                              type: string
                          type: object
                        type: array
                    type: object
                  topo:
                    description: Pod has the settings of one role's pods.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        type: object
                      env:
                        additionalProperties:
                          type: string
                        description: 'Env can set the role''s other flags, as in PELORUS_GATEWAY_REQUIRE_TLS:
                          "true".'
                        type: object
                      labels:
                        additionalProperties:
                          type: string
                        type: object
                      nodeSelector:
                        additionalProperties:
                          type: string
                        type: object
                      priorityClassName:
                        type: string
                      resources:
                        description: Resources are those of the container. A tablet's
                          buffer pool gets half of its memory request.
                        properties:
                          claims:
                            description: |-
                              Claims lists the names of resources, defined in spec.resourceClaims,
                              that are used by this container.

                              This field depends on the
                              DynamicResourceAllocation feature gate.

                              This field is immutable. It can only be set for containers.
                            items:
                              description: ResourceClaim references one entry in PodSpec.ResourceClaims.
                              properties:
                                name:
                                  description: |-
                                    Name must match the name of one entry in pod.spec.resourceClaims of
                                    the Pod where this field is used. It makes that resource available
                                    inside a container.
                                  type: string
                                request:
                                  description: |-
                                    Request is the name chosen for a request in the referenced claim.
                                    If empty, everything from the claim is made available, otherwise
                                    only the result of this request.
                                  type: string
                              required:
                              - name
                              type: object
                            type: array
                            x-kubernetes-list-map-keys:
                            - name
                            x-kubernetes-list-type: map
                          limits:
                            additionalProperties:
                              anyOf:
                              - type: integer
                              - type: string
                              pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                              x-kubernetes-int-or-string: true
                            description: |-
                              Limits describes the maximum amount of compute resources allowed.
                              More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/
                            type: object
                          requests:
                            additionalProperties:
                              anyOf:
                              - type: integer
                              - type: string
                              pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                              x-kubernetes-int-or-string: true
                            description: |-
                              Requests describes the minimum amount of compute resources required.
                              If Requests is omitted for a container, it defaults to Limits if that is explicitly specified,
                              otherwise to an implementation-defined value. Requests cannot exceed Limits.
                              More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/
                            type: object
                        type: object
                      secrets:
                        description: Secrets are mounted at /secrets/NAME, for flags
                          that name a file.
                        items:
                          type: string
                        type: array
                      serviceAccountName:
                        type: string
                      tolerations:
                        items:
                          description: |-
                            The pod this Toleration is attached to tolerates any taint that matches
                            the triple <key,value,effect> using the matching operator <operator>.
                          properties:
                            effect:
                              description: |-
                                Effect indicates the taint effect to match. Empty means match all taint effects.
                                When specified, allowed values are NoSchedule, PreferNoSchedule and NoExecute.
                              type: string
                            key:
                              description: |-
                                Key is the taint key that the toleration applies to. Empty means match all taint keys.
                                If the key is empty, operator must be Exists; this combination means to match all values and all keys.
                              type: string
                            operator:
                              description: |-
                                Operator represents a key's relationship to the value.
                                Valid operators are Exists, Equal, Lt, and Gt. Defaults to Equal.
                                Exists is equivalent to wildcard for value, so that a pod can
                                tolerate all taints of a particular category.
                                Lt and Gt perform numeric comparisons (requires feature gate TaintTolerationComparisonOperators).
                              type: string
                            tolerationSeconds:
                              description: |-
                                TolerationSeconds represents the period of time the toleration (which must be
                                of effect NoExecute, otherwise this field is ignored) tolerates the taint. By default,
                                it is not set, which means tolerate the taint forever (do not evict). Zero and
                                negative values will be treated as 0 (evict immediately) by the system.
                              format: int64
                              type: integer
                            value:
                              description: |-
                                Value is the taint value the toleration matches to.
                                If the operator is Exists, the value should be empty, otherwise just a regular string.
                              type: string
                          type: object
                        type: array
                    type: object
                type: object
              primaryCells:
                description: PrimaryCells names the cells in which the primaries belong.
                  The default is all.
                items:
                  type: string
                type: array
              replaceAfter:
                description: ReplaceAfter is how long a tablet may be dead before
                  it is replaced.
                pattern: ^(\d+d|(\d+[hms])+)$
                type: string
              retireAfter:
                description: RetireAfter is how long old shards and the volumes of
                  removed tablets are kept.
                pattern: ^(\d+d|(\d+[hms])+)$
                type: string
              revertWithin:
                description: RevertWithin is how long after a cutover the old shards
                  are kept up to date.
                pattern: ^(\d+d|(\d+[hms])+)$
                type: string
              serverOptions:
                description: ServerOptions are lines for each server's option file.
                items:
                  type: string
                type: array
              serverVersion:
                description: ServerVersion is the release series of the server in
                  the image, such as "8.4".
                pattern: ^\d{1,2}\.\d{1,2}$
                type: string
              spreadPrimaries:
                description: SpreadPrimaries balances each keyspace's primaries over
                  the cells.
                type: boolean
              storage:
                default: {}
                description: Storage describes the persistent volumes.
                properties:
                  className:
                    description: ClassName is the storage class of new tablets, and
                      of a new cluster's etcd members.
                    type: string
                  size:
                    anyOf:
                    - type: integer
                    - type: string
                    default: 20Gi
                    description: Size is that of each tablet's volume. Smaller volumes
                      are expanded if their class allows it.
                    pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                    x-kubernetes-int-or-string: true
                type: object
            required:
            - flavor
            - image
            - keyspaces
            - serverVersion
            type: object
          status:
            description: ClusterStatus is what the operator last observed.
            properties:
              adminSecretVersion:
                description: AdminSecretVersion is the version of the Secret from
                  which the SQL administrator was set.
                type: string
              conditions:
                description: Conditions has the types Accepted, Available and Ready.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: |-
                        lastTransitionTime is the last time the condition transitioned from one status to another.
                        This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: |-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: |-
                        observedGeneration represents the .metadata.generation that the condition was set based upon.
                        For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date
                        with respect to the current state of the instance.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: |-
                        reason contains a programmatic identifier indicating the reason for the condition's last transition.
                        Producers of specific condition types may define expected values and meanings for this field,
                        and whether the values are considered a guaranteed API.
                        The value should be a CamelCase string.
                        This field may not be empty.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 316
                      pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              lastEvent:
                description: LastEvent is the number of the reconciler's last event
                  that has become a Kubernetes event.
                format: int64
                type: integer
              notes:
                description: Notes lists the work in progress, what it waits for,
                  and drift.
                items:
                  type: string
                type: array
              revision:
                description: Revision identifies the image and pod settings that the
                  tablets are to have.
                type: string
              tablets:
                description: Tablets is READY/RUNNING.
                type: string
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - rule: self.metadata.name.matches('^[a-z][a-z0-9-]{0,23}$')
    served: true
    storage: true
    subresources:
      status: {}
