# A patch for flannel's DaemonSet that replaces flanneld with tsflannel. docs/guides/kube-flannel.md has the commands.
#
# The command, arguments, probes, init containers, ConfigMap and service account stay: /opt/bin/flanneld in the image starts the
# agent. flanneld can run with all that is added here, because applying flannel's manifest again removes none of it.
#
# A DaemonSet that has the patch of version 0.7.0 needs only a new image. If you replace that patch with this one, add
# cni-mounts.yaml, or the agent's CNI configuration stays in use and is never updated.
spec:
  # An agent that cannot start exits within this time, which stops the rollout even without a readiness probe.
  minReadySeconds: 45
  template:
    spec:
      initContainers:
        # Left by go-back.yaml.
        - { name: tsflannel-down, $patch: delete }
      containers:
        - name: kube-flannel
          image: registry.invalid/tsflannel
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef: { fieldPath: spec.nodeName }
            - { name: TSFLANNEL_FLANNEL_CNI, value: "true" }
            # Without this, pods get tsflannel's filters; docs/reference/security.md compares the two.
            - { name: TSFLANNEL_FLANNEL_RULES, value: "true" }
          securityContext:
            # With SELinux, an ordinary container may not write to the host's /run/tsflannel.
            seLinuxOptions: { type: spc_t }
          resources:
            requests: { cpu: 50m, memory: 128Mi }
            # Older manifests limit the memory to 50Mi.
            limits: null
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: tsflannel-run, mountPath: /run/tsflannel }
            - { name: xtables-lock, mountPath: /run/xtables.lock }
      volumes:
        - name: tsflannel-run
          hostPath: { path: /run/tsflannel, type: DirectoryOrCreate }
        - name: xtables-lock
          hostPath: { path: /run/xtables.lock, type: FileOrCreate }
