# A program with its model, as in docs/kubernetes.md. Pod Security `restricted` admits its pods.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: server
spec:
  replicas: 2
  selector:
    matchLabels: {app: server}
  template:
    metadata:
      labels: {app: server}
    spec:
      containers:
        - name: server
          image: registry.example.org/server:1
          volumeMounts:
            - {name: model, mountPath: /model}
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      volumes:
        - name: model
          csi:
            driver: strew
            readOnly: true
            volumeAttributes: {reference: "model:v7"}
