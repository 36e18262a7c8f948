# Web servers that use the gateways of kuberay-gateway.yaml: docs/deployment.md, "On Kubernetes".
#
# First launch the island, deploy its class, and prepare kuberay-gateway.yaml. Then create the
# bearer token for HTTP clients:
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
      volumes:
        - name: authority
          secret: { secretName: shop-gateway-tls, items: [{ key: ca.crt, path: ca.crt }] }
      containers:
        - name: web
          image: registry.example.com/paxos-ray:0.1
          command: [paxos-ray, http, shop, orders, "shop.orders:Order"]
          args:
            - --method=place
            - --signal=approval=bool
            - --address=paxos-ray://shop-gateway:7450?ca=/etc/gateway/ca.crt
            - --listen=0.0.0.0
            - --port=8000
          ports:
            - { name: http, containerPort: 8000 }
          envFrom:
            - secretRef: { name: shop-settings, optional: true }
          env:
            - name: PAXOS_RAY_SECRET
              valueFrom:
                secretKeyRef: { name: shop-gateway, key: secret }
            - name: PAXOS_RAY_HTTP_TOKEN
              valueFrom:
                secretKeyRef: { name: shop-web, key: token }
          volumeMounts:
            - { name: authority, mountPath: /etc/gateway }
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 60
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
