/** The notes of `uninstall` on the images that moves have kept. They stay, because they may have the only copy of a file. */
import { KEPT_REPOSITORY } from '../../config/domain.ts';
import { array, nullable, openObject, optional, string } from '../../lib/text/strict-json.ts';
import { type EngineClient, EngineError } from '../../runtime/engine/engine-client.ts';

const KEPT_NAME = new RegExp(`^${KEPT_REPOSITORY}:[\\w.-]+$`);
const parseImages = array(openObject({ RepoTags: optional(nullable(array(string))) }));

export async function keptImageNotes(client: EngineClient): Promise<readonly string[]> {
  // `spread` needs Docker.
  if (client.runtime !== 'Docker') return [];
  const filters = encodeURIComponent(JSON.stringify({ reference: [KEPT_REPOSITORY] }));
  try {
    const images = await client.get(`/images/json?filters=${filters}`, parseImages);
    return images
      .flatMap(({ RepoTags }) => RepoTags ?? [])
      .filter((name) => KEPT_NAME.test(name))
      .sort()
      .map(
        (name) =>
          `The image ${name} stays, because it has the files of a container that "spread" has moved. To remove it, run "docker rmi ${name}".`,
      );
  } catch (error) {
    if (!(error instanceof EngineError)) throw error;
    return [
      `Docker cannot list its images (${error.message}). To find those that "spread" has kept, run "docker images ${KEPT_REPOSITORY}".`,
    ];
  }
}
