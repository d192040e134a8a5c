/** The names that users type to find containers. */

/** The DNS domain of containers and hosts. */
export const DOMAIN = 'tsflannel.internal';
/** The label whose value names the service of which a container is a replica. */
export const SERVICE_LABEL = 'io.tsflannel.service';
