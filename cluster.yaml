# A Ray cluster for running islands on AWS: `ray up cluster.yaml` (see docs/deployment.md).
#
# Before the first `ray up`, on the machine that runs it:
#     pip install boto3                       and set up AWS credentials
#     ray get-auth-token --generate           writes ~/.ray/auth_token
#     ~/.ray/redis.env                        two lines for the Redis server that stores the
#         REDIS_ADDRESS=rediss://HOST:PORT    head's state. It must be reachable from the head
#         REDIS_PASSWORD=…                    and backed up.
#     chmod 600 ~/.ray/redis.env
# Then set the subnets and the image below. Give each SubnetIds one of your subnets, each in a
# different zone. The subnets must assign public IP addresses (MapPublicIpOnLaunch). Otherwise, set
# `use_internal_ips: true` and connect them to the internet through a NAT gateway.
#
# Run `ray` commands from the root of this checkout: the package is copied to every node from there.
#
# The head stores its state in Redis so that the cluster survives a head failure. Ray officially
# supports this only on KubeRay (docs/kuberay.yaml). Here it is "at your own risk", and you need
# your own monitoring to restart a failed head. Without Redis, losing the head takes down the whole
# cluster and all of its islands.

cluster_name: paxos-ray

# Excludes the head: five instances for five citizens, and the rest for other work.
max_workers: 9
upscaling_speed: 1.0
# A node that runs an island process is never considered idle.
idle_timeout_minutes: 15

provider:
  type: aws
  region: us-west-2
  # Ray launches a node in the first zone with capacity, so this list alone does not spread nodes
  # across zones. Instead, each citizen node type below has its own subnet, and thus its own zone.
  availability_zone: us-west-2a,us-west-2b,us-west-2c
  # Keep this true. The autoscaler removes any instance whose raylet is dead, such as after a
  # reboot. If true, it stops the instance and later restarts it with its disk. If false, it
  # terminates the instance. Stopped instances are reused only if their `node_config` and `auth` are
  # unchanged, so read "Keeping the disks" in docs/deployment.md before you edit either.
  cache_stopped_nodes: true

auth:
  ssh_user: ubuntu

head_node_type: head

available_node_types:
  # The head runs Ray's control plane. While it is down, existing citizens keep running but new ones
  # cannot start. To protect it, it runs on an on-demand instance with no citizens.
  head:
    resources: { "CPU": 0 }
    node_config:
      InstanceType: m7i.large
      # For an S3 archive: a role that is allowed to pass the worker role to the workers.
      # IamInstanceProfile: { Name: paxos-ray-head }
      # Canonical's Ubuntu LTS for us-west-2. Images are region-specific and go out of date, so look
      # up the current one for your region at https://cloud-images.ubuntu.com/locator/ec2/.
      ImageId: &image ami-0aff18ec83b712f05
      BlockDeviceMappings: &disk
        - DeviceName: /dev/sda1
          Ebs: { VolumeSize: 40, VolumeType: gp3 }

  # On-demand nodes in three zones (two, two and one). Citizens are spread across zones and nodes,
  # so a zone outage takes out only a minority. Using two instance families keeps a capacity
  # shortage or fault in one family from affecting every node. To restrict an island to these nodes,
  # use `--label-selector pool=island`.
  citizen.a:
    min_workers: 2
    max_workers: 3
    resources: { "CPU": 2, "on_demand": 1 }
    labels: { "ray.io/market-type": "on-demand", "pool": "island" }
    node_config:
      InstanceType: m7i.large
      ImageId: *image
      BlockDeviceMappings: &kept_disk
        - DeviceName: /dev/sda1
          # Keep stored islands' files even if the instance is terminated.
          Ebs: { VolumeSize: 40, VolumeType: gp3, DeleteOnTermination: false }
      # For an S3 archive, uncomment this in all three citizen types before the first `ray up`.
      # See docs/deployment.md, "Access to an S3 archive".
      # IamInstanceProfile: { Name: paxos-ray-worker }
      SubnetIds: [subnet-0000000000000000a]

  citizen.b:
    min_workers: 2
    max_workers: 3
    resources: { "CPU": 2, "on_demand": 1 }
    labels: { "ray.io/market-type": "on-demand", "pool": "island" }
    node_config:
      InstanceType: m6a.large
      ImageId: *image
      BlockDeviceMappings: *kept_disk
      # IamInstanceProfile: { Name: paxos-ray-worker }
      SubnetIds: [subnet-0000000000000000b]

  citizen.c:
    min_workers: 1
    max_workers: 3
    resources: { "CPU": 2, "on_demand": 1 }
    labels: { "ray.io/market-type": "on-demand", "pool": "island" }
    node_config:
      InstanceType: m7i.large
      ImageId: *image
      BlockDeviceMappings: *kept_disk
      # IamInstanceProfile: { Name: paxos-ray-worker }
      SubnetIds: [subnet-0000000000000000c]

  # Spot instances for tasks and detached steps. They can be reclaimed at any time, so islands use
  # the label to avoid them.
  worker.spot:
    min_workers: 0
    max_workers: 4
    resources: { "CPU": 4, "spot": 1 }
    labels: { "ray.io/market-type": "spot" }
    node_config:
      InstanceType: c7i.xlarge
      ImageId: *image
      BlockDeviceMappings: *disk
      InstanceMarketOptions: { MarketType: spot }

  # GPU instances, started when a step or host requests a GPU. Islands avoid them, so they are
  # released when that work finishes.
  worker.gpu:
    min_workers: 0
    max_workers: 2
    resources: { "CPU": 4, "GPU": 1 }
    labels: { "ray.io/market-type": "on-demand" }
    node_config:
      InstanceType: g6.xlarge
      # Replace this with an image that includes the NVIDIA driver.
      ImageId: *image
      BlockDeviceMappings: *disk

file_mounts:
  # The authentication token, which must be the same on every node.
  "/home/ubuntu/.ray/auth_token": "~/.ray/auth_token"
  # The address and password of the head's Redis server. The head copies every file in this list to
  # the other nodes, but empties this one first (see `initialization_commands`).
  "/home/ubuntu/.ray/redis.env": "~/.ray/redis.env"
  # The files needed to install this package from the checkout.
  "/home/ubuntu/paxos_ray/paxos_ray": "./paxos_ray"
  "/home/ubuntu/paxos_ray/pyproject.toml": "./pyproject.toml"
  "/home/ubuntu/paxos_ray/README.md": "./README.md"
  "/home/ubuntu/paxos_ray/LICENSE": "./LICENSE"

rsync_exclude: ["**/__pycache__/**"]

initialization_commands:
  # Only the head keeps the password. Before starting other nodes, it moves the password to another
  # file so that they receive an empty copy. On the other nodes, this is a no-op.
  - >-
    test ! -s ~/.ray/redis.env ||
    { install -m 600 ~/.ray/redis.env ~/.ray/redis.head.env && truncate -s 0 ~/.ray/redis.env; }
  # Applies to every shell on the node. This must be at the top of .bashrc, the only part that `ray
  # exec` and `ray attach` read.
  - grep -qs RAY_AUTH_MODE ~/.bashrc || sed -i '1i export RAY_AUTH_MODE=token' ~/.bashrc

setup_commands:
  - chmod 700 ~/.ray && chmod 600 ~/.ray/auth_token ~/.ray/redis.env
  # uv installs the same Python version on every node, regardless of the image.
  - test -x ~/.local/bin/uv || curl -LsSf https://astral.sh/uv/install.sh | sh
  # This is the only place where the Python and Ray versions are pinned. Ray rejects a node if
  # either differs, even in the patch number, so start a new cluster to change them. Ray's `default`
  # extra is for the launcher and the autoscaler; the package itself does not need it.
  - >-
    PYTHON=3.14.8 RAY=2.61.0;
    { test "$(~/venv/bin/python -V 2>&1)" = "Python $PYTHON" ||
    ~/.local/bin/uv venv --clear --python $PYTHON ~/venv; } &&
    ~/.local/bin/uv pip install -p ~/venv/bin/python --reinstall-package paxos-ray
    "$HOME/paxos_ray[http,archive,encryption]" "s3fs>=2027.1" "ray[default]==$RAY"
  - grep -qs venv/bin ~/.bashrc || sed -i '1i export PATH=$HOME/venv/bin:$PATH' ~/.bashrc

head_setup_commands:
  # The autoscaler on the head starts the other nodes. Its boto3 must be compatible with s3fs.
  - ~/.local/bin/uv pip install -p ~/venv/bin/python boto3 "s3fs>=2027.1"

# RAY_AUTH_MODE is also set for each command, so that a shell that does not read .bashrc cannot
# start a node without authentication.
#
# The head stores its state in Redis, so it can restart while the citizens keep running. The other
# nodes wait up to ten minutes for it. Its instance must keep the same address (see
# docs/deployment.md). Each node's zone comes from the cloud provider.
#
# The head can store its state on its own disk instead (see
# docs/deployment.md). To do so, omit the password and replace the first two variables below with
# RAY_gcs_storage=rocksdb RAY_gcs_storage_path=/home/ubuntu/ray-head
#
# `ray down` does not delete the state in Redis. Give the next cluster a different
# RAY_external_storage_namespace, or it will load the old state and try to resume the old cluster.
head_start_ray_commands:
  - RAY_AUTH_MODE=token ~/venv/bin/ray stop
  - >-
    ulimit -n 65536; . ~/.ray/redis.head.env; RAY_REDIS_ADDRESS=$REDIS_ADDRESS
    RAY_external_storage_namespace=paxos-ray RAY_gcs_rpc_server_reconnect_timeout_s=600
    RAY_NODE_ZONE=$(cloud-init query availability_zone) RAY_AUTH_MODE=token
    ~/venv/bin/ray start --head --port=6379 --redis-password="$REDIS_PASSWORD"
    --autoscaling-config=~/ray_bootstrap_config.yaml --dashboard-host=127.0.0.1

worker_start_ray_commands:
  - RAY_AUTH_MODE=token ~/venv/bin/ray stop
  - >-
    ulimit -n 65536; RAY_gcs_rpc_server_reconnect_timeout_s=600
    RAY_NODE_ZONE=$(cloud-init query availability_zone) RAY_AUTH_MODE=token
    ~/venv/bin/ray start --address=$RAY_HEAD_IP:6379
  # To serve the island `shop` to programs outside the cluster (docs/gateway.md), add shop.secret and
  # gateway.pem to `file_mounts`, open port 7450 to those programs, and uncomment these lines. Every
  # worker then runs a gateway. Point a DNS name or a load balancer at the citizen nodes.
  # - sudo systemctl stop shop-gateway || true
  # - >-
  #   sudo systemd-run --unit=shop-gateway --collect --uid=ubuntu --setenv=RAY_AUTH_MODE=token
  #   --property=Restart=always --property=RestartSec=3
  #   ~/venv/bin/paxos-ray --secret-file ~/shop.secret
  #   gateway shop --listen 0.0.0.0 --certificate ~/gateway.pem
