apiVersion: apps/v1
kind: Deployment
metadata:
  name: pelorus-operator
  namespace: {{ .Release.Namespace }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {app.kubernetes.io/name: pelorus-operator}
  template:
    metadata:
      labels: {app.kubernetes.io/name: pelorus-operator}
    spec:
      serviceAccountName: pelorus-operator
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: operator
          image: {{ required "set image to an image from \"make image\"" .Values.image | quote }}
          command: [pelorus-operator]
          args:
            - --namespace={{ .Release.Namespace }}
            - --cluster-domain={{ .Values.clusterDomain }}
          resources: {{ toJson .Values.resources }}
          ports:
            - {name: metrics, containerPort: 8080}
            - {name: health, containerPort: 8081}
          readinessProbe:
            httpGet: {path: /healthz, port: health}
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        # Keys pass through this directory, so it is not on a disk.
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
