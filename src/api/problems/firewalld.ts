/** The advice for firewalld's `StrictForwardPorts=yes`; see src/dataplane/firewall/strict-forwarding.ts. */

export const STRICT_FIREWALLD = 'firewalld has StrictForwardPorts=yes';
/** The advice for further ports follows when these are permitted. */
const RULES_MAX = 4;
const HOST_POLICY = 'tsflannel-host';

export interface Permit {
  /** An address that no packet is sent to, so that the forward port changes none. It tells what the rule is for. */
  readonly unused: string;
  /** Each as `80/tcp`, `5000-5010/udp` or `PORT/tcp`. */
  readonly ports: readonly string[];
  /** Whether the clients are programs of this host. */
  readonly isForHost: boolean;
}

/** firewalld can only permit a port number, by way of a forward port of its own. */
export function permitAdvice({ unused, ports, isForHost }: Permit): string {
  const rules = ports.slice(0, RULES_MAX).map((each) => {
    const [port, protocol] = each.split('/');
    return `--add-rich-rule='rule family=ipv4 destination address=${unused} forward-port port=${port} protocol=${protocol} to-addr=${unused}'`;
  });
  const inPolicy = `--policy=${HOST_POLICY}`;
  const calls = isForHost
    ? [
        `--new-policy=${HOST_POLICY}`,
        `${inPolicy} --add-ingress-zone=HOST`,
        `${inPolicy} --add-egress-zone=ANY`,
        `${inPolicy} ${rules.join(' ')}`,
      ]
    : [rules.join(' ')];
  const commands = calls.map((options) => `"firewall-cmd --permanent ${options}"`).join(', ');
  const effect = isForHost
    ? ' If that policy exists, the last two suffice.'
    : ' A container that publishes such a port on this host is then open too.';
  return `Run ${commands} and "firewall-cmd --reload".${effect}`;
}
