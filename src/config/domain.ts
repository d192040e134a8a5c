/** The DNS domain of containers and hosts. */
export const DOMAIN = 'tsflannel.internal';
