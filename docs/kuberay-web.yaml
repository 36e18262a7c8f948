# Web servers for an island on the cluster of kuberay.yaml: docs/deployment.md, "On Kubernetes".
#
# First launch the island, deploy its class, and create the bearer token for HTTP clients:
#     kubectl create secret generic shop-web --from-literal=token="$(openssl rand -hex 32)"

apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-web
spec:
  replicas: 2
  selector:
    matchLabels: { app: shop-web }
  template:
    metadata:
      labels: { app: shop-web }
    spec:
      containers:
        - name: web
          image: registry.example.com/paxos-ray:0.1
          # Without --storage, the server never launches an island.
          command: [paxos-ray, http, shop, orders, "shop.orders:Order"]
          args:
            - --method=place
            - --signal=approval=bool
            - --address=ray://paxos-ray-head-svc:10001
            - --listen=0.0.0.0
            - --port=8000
          ports:
            - { name: http, containerPort: 8000 }
          envFrom:
            - secretRef: { name: shop-settings, optional: true }
          env:
            - name: RAY_AUTH_MODE
              value: token
            - name: RAY_AUTH_TOKEN
              valueFrom:
                secretKeyRef: { name: paxos-ray-token, key: auth_token }
            - name: PAXOS_RAY_HTTP_TOKEN
              valueFrom:
                secretKeyRef: { name: shop-web, key: token }
          # The probes respond only after the server has connected to the island.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 60
          # Fails after a restart of the head, which ends every Ray Client session.
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          # Fails while the island is down or the group has no host.
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources:
            limits: { memory: 1Gi }
            requests: { cpu: 500m, memory: 1Gi }
---
apiVersion: v1
kind: Service
metadata:
  name: shop-web
spec:
  selector: { app: shop-web }
  ports:
    - { name: http, port: 80, targetPort: http }
