# A patch for flannel's DaemonSet that replaces flanneld with tsflannel. docs/guides/kubernetes.md has the commands.
#
# The command, arguments, environment, ConfigMap and service account stay: /opt/bin/flanneld in the image starts the agent.
spec:
  template:
    spec:
      # The agent keeps the CNI configuration, and needs only the standard plugins.
      initContainers:
        - { name: install-cni-plugin, $patch: delete }
        - { name: install-cni, $patch: delete }
        # Left by go-back.yaml.
        - { name: tsflannel-down, $patch: delete }
      containers:
        - name: kube-flannel
          image: registry.invalid/tsflannel
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef: { fieldPath: spec.nodeName }
          # A command, because only flannel's arguments tell whether there is a health port, and which.
          readinessProbe:
            httpGet: null
            exec:
              command: [tsflannel, status, --wait, ready, --timeout, 20s]
            initialDelaySeconds: 0
            periodSeconds: 30
            timeoutSeconds: 30
          resources:
            requests: { cpu: 50m, memory: 128Mi }
            # Older manifests limit the memory to 50Mi.
            limits: null
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: tsflannel-run, mountPath: /run/tsflannel }
            - { name: xtables-lock, mountPath: /run/xtables.lock }
            - { name: cni, mountPath: /etc/cni/net.d }
            - { name: cni-plugin, mountPath: /opt/cni/bin, readOnly: true }
      volumes:
        - name: tsflannel-run
          hostPath: { path: /run/tsflannel, type: DirectoryOrCreate }
        - name: xtables-lock
          hostPath: { path: /run/xtables.lock, type: FileOrCreate }
