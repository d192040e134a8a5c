/** Lists of a cluster's containers with planted gaps. */
import { type ContainerReports, reportsOf } from '../../../../src/agent/extras/agent-parts.ts';
import type { ApplicationHost, Applications } from '../../../../src/api/applications.ts';
import type { Replica } from '../../../../src/cluster/replica/replica.ts';
import { overriding } from '../../../support/in-process/agents.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';

/** A host's reports, with these changes to the whole list and to the hosts with these names. */
export function surveyWith(
  host: TestHost,
  ofAll: Partial<Applications>,
  ofHosts: Readonly<Record<string, Partial<ApplicationHost>>> = {},
): ContainerReports {
  const reports = reportsOf(host.agent.extras);
  const { survey } = reports;
  const applications = async (replica: Replica, withConnections: boolean): Promise<Applications> => {
    const listed = await (await survey.get()).applications(replica, withConnections);
    const hosts = listed.hosts.map((each) => ({ ...each, ...ofHosts[each.name] }));
    return { ...listed, hosts, ...ofAll };
  };
  const get = async () => overriding(await survey.get(), { applications });
  return { ...reports, survey: overriding(survey, { get }) };
}
