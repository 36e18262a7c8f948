# Gateways for an island on the cluster of kuberay.yaml or kuberay-stored.yaml: docs/gateway.md.
#
# First create their secret, which must be the island's if it has one, and a certificate for the
# name shop-gateway. A certificate from cert-manager has the same three files.
#     kubectl create secret generic shop-gateway --from-literal=secret="$(openssl rand -hex 32)"
#     openssl req -x509 -newkey rsa:3072 -nodes -days 365 -subj /CN=shop-gateway \
#         -addext subjectAltName=DNS:shop-gateway -keyout tls.key -out tls.crt
#     kubectl create secret generic shop-gateway-tls \
#         --from-file=tls.key --from-file=tls.crt --from-file=ca.crt=tls.crt

apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-gateway
spec:
  replicas: 2
  selector:
    matchLabels: { app: shop-gateway }
  template:
    metadata:
      labels: { app: shop-gateway }
    spec:
      volumes:
        - name: tls
          secret: { secretName: shop-gateway-tls }
      containers:
        - name: gateway
          image: registry.example.com/paxos-ray:0.1
          # Each pod joins the cluster as a node without CPUs, which islands avoid. It is not part of
          # a worker group, so that Kubernetes restarts it and the cluster does not wait for it.
          # Ray's autoscaler ignores such nodes, and logs a warning about them.
          # Ray can place any actor with num_cpus=0 here, so its workers must not inherit the secret.
          command: [bash, -c]
          args:
            - >-
              env -u PAXOS_RAY_SECRET
              ray start --address=paxos-ray-head-svc:6379 --num-cpus=0 --object-store-memory=500000000
              && exec paxos-ray gateway shop --listen=0.0.0.0 --port=7450
              --certificate=/etc/gateway/tls.crt --private-key=/etc/gateway/tls.key
          ports:
            - { name: gateway, containerPort: 7450 }
          volumeMounts:
            - { name: tls, mountPath: /etc/gateway }
          env:
            - name: RAY_AUTH_MODE
              value: token
            - name: RAY_AUTH_TOKEN
              valueFrom:
                secretKeyRef: { name: paxos-ray-token, key: auth_token }
            - name: RAY_gcs_rpc_server_reconnect_timeout_s
              value: "600"
            - name: PAXOS_RAY_SECRET
              valueFrom:
                secretKeyRef: { name: shop-gateway, key: secret }
          # The probes respond only after the pod has joined the cluster.
          startupProbe:
            httpGet: { path: /livez, port: gateway }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /livez, port: gateway }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          # Fails while the island is unreachable or the certificate has expired, but not while only
          # the head is down.
          readinessProbe:
            httpGet: { path: /readyz, port: gateway }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources:
            limits: { memory: 4Gi }
            requests: { cpu: "1", memory: 4Gi }
---
apiVersion: v1
kind: Service
metadata:
  name: shop-gateway
spec:
  selector: { app: shop-gateway }
  ports:
    - { name: gateway, port: 7450, targetPort: gateway }
