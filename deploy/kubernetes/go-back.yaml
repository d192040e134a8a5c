# A patch for the saved copy of flannel's DaemonSet, needed with WireGuard or without --flannel-rules, as after the takeover of
# version 0.7.0. Each node removes tsflannel's routes, rules and CNI configuration before flanneld starts; a leftover filter would
# drop the packets of nodes that join later. docs/guides/kube-flannel.md has the commands.
metadata:
  # Lets the copy replace the DaemonSet, which has changed since.
  resourceVersion: null
spec:
  template:
    spec:
      initContainers:
        - name: tsflannel-down
          image: registry.invalid/tsflannel
          args: [down]
          securityContext:
            # With SELinux, an ordinary container may not write to the host's /run and /etc/cni/net.d.
            seLinuxOptions: { type: spc_t }
            capabilities:
              add: [NET_ADMIN, NET_RAW]
          volumeMounts:
            - { name: run, mountPath: /run/flannel }
            - { name: tsflannel-run, mountPath: /run/tsflannel }
            - { name: xtables-lock, mountPath: /run/xtables.lock }
            - { name: cni, mountPath: /etc/cni/net.d }
      volumes:
        # flannel's volumes keep their paths. Where the DaemonSet lacks them, as Canal's does, they are empty folders.
        - name: run
        - name: cni
        - name: tsflannel-run
          hostPath: { path: /run/tsflannel, type: DirectoryOrCreate }
        - name: xtables-lock
          hostPath: { path: /run/xtables.lock, type: FileOrCreate }
