/** The warning that follows each advice to add a range to `AllowedSources`. */
export const ALLOWED_SOURCES_EFFECT =
  'That opens every port of every container on the shared network to those addresses, past your rules in FORWARD and DOCKER-USER; docs/guides/lan.md shows how to narrow it.';
