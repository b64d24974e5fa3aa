# Any image from "make image". It need not be that of the clusters.
image: ""
imagePullSecrets: []
# The DNS domain of the Kubernetes cluster. It is part of every address, so it cannot change later.
clusterDomain: cluster.local
# One replica works, and the others stand by.
replicas: 1
resources:
  requests: {cpu: 50m, memory: 128Mi}
nodeSelector: {}
tolerations: []
