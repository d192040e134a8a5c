# Put your image's name here, then run: kubectl apply -k deploy/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [tsflannel.yaml]
images:
  - name: registry.invalid/tsflannel
    newName: registry.invalid/tsflannel
    newTag: latest
