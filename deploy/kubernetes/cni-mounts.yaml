# An optional patch after takeover.yaml, for a DaemonSet that has flannel's volumes "cni" and "cni-plugin". With these mounts
# the agent reports a missing CNI configuration, and removes its own once flannel's plugin and file exist.
spec:
  template:
    spec:
      containers:
        - name: kube-flannel
          volumeMounts:
            - { name: cni, mountPath: /etc/cni/net.d }
            - { name: cni-plugin, mountPath: /opt/cni/bin, readOnly: true }
