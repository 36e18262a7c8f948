# One image for all pods in the example manifests. Build it from the root of this checkout:
#     docker build -f docs/kuberay.Dockerfile -t registry.example.com/paxos-ray:0.1 .
FROM rayproject/ray:2.61.0-py314

COPY --chown=ray pyproject.toml README.md LICENSE /tmp/paxos_ray/
COPY --chown=ray paxos_ray /tmp/paxos_ray/paxos_ray
# boto3 is listed so that pip picks a version that is compatible with s3fs.
RUN pip install --no-cache-dir "/tmp/paxos_ray[http,archive,encryption]" "s3fs>=2027.1" boto3

# Replace this example with your application. The web server imports its class.
COPY --chown=ray examples/shop /app
RUN pip install --no-cache-dir -e /app
WORKDIR /app
