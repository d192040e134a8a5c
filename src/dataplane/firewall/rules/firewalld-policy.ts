/** The firewalld policy that tsflannel ships, which allows forwarding to Docker's bridges. */

/** The name of our firewalld policy and its file: `firewall-cmd --new-policy-from-file` uses the file's name. */
export const POLICY_NAME = 'tsflannel';
/** The path at which the packages install the policy. */
export const POLICY_FILE: string = `/usr/share/tsflannel/firewalld/${POLICY_NAME}.xml`;
