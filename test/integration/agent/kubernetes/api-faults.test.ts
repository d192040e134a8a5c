/** The cases of the Node watch against the stand-in. test/lab/scenarios/kube-apiserver.long.test.ts has the real server. */
import { testAgainst } from '../../../support/kubernetes-api/cases.ts';
import { StandInApi } from '../../../support/kubernetes-api/stand-in.ts';

testAgainst(() => new StandInApi());
