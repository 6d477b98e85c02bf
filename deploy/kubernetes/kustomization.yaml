# Three nodes, two web servers and their network policies. PostgreSQL and Redis are not included.
# From this directory:
#
#   cp secret.env.example secret.env    # then edit it, config.env, ingress.yaml and login-limit.yaml
#   kubectl create namespace distcron
#   kubectl apply -k .
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: distcron
resources: [migrate.yaml, scheduler.yaml, web.yaml, ingress.yaml, login-limit.yaml, network.yaml]
images:
  - name: distcron
    newName: registry.example.org/distcron
    newTag: 0.11.0
# Generated names include a content hash, so a change restarts the pods.
configMapGenerator:
  - name: distcron
    envs: [config.env]
secretGenerator:
  - name: distcron
    envs: [secret.env]
