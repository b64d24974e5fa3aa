apiVersion: v1
kind: ServiceAccount
metadata:
  name: pelorus-operator
  namespace: {{ .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: pelorus-operator
  namespace: {{ .Release.Namespace }}
rules:
  - {apiGroups: [pelorusdb.github.io], resources: [pelorusclusters], verbs: [get, list, watch, patch]}
  - {apiGroups: [pelorusdb.github.io], resources: [pelorusclusters/status], verbs: [patch]}
  - {apiGroups: [pelorusdb.github.io], resources: [pelorusclusters/finalizers], verbs: [update]}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get, list, watch, create, update, delete]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list, watch, create, delete]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, list, watch, create, update, delete]}
  - {apiGroups: [""], resources: [configmaps], verbs: [list, watch, create, delete]}
  - {apiGroups: [""], resources: [services], verbs: [list, watch, create]}
  - {apiGroups: [""], resources: [pods], verbs: [get, list, watch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update, delete]}
  - {apiGroups: ["", events.k8s.io], resources: [events], verbs: [create, patch]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: pelorus-operator
  namespace: {{ .Release.Namespace }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: pelorus-operator}
subjects:
  - {kind: ServiceAccount, name: pelorus-operator, namespace: {{ .Release.Namespace | quote }}}
---
# Outside its namespace, the operator only watches for cordoned nodes.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pelorus-operator-{{ .Release.Namespace }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: pelorus-operator-{{ .Release.Namespace }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: pelorus-operator-{{ .Release.Namespace }}}
subjects:
  - {kind: ServiceAccount, name: pelorus-operator, namespace: {{ .Release.Namespace | quote }}}
