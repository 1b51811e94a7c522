// The states of certificates, pools, masters and the cluster.
import { type Certificate, CertificateState } from '$proto/certificate_pb';
import {
  type Finding,
  FindingStatus,
  type GetMemberStatusResponse,
  type GetStatusResponse,
  type Member,
  MemberHealth,
  MemberRole,
} from '$proto/cluster_pb';
import type { Pool } from '$proto/pool_pb';
import { count, millis, words } from './format';
import { type State, type Tone, stateOf } from './state';

export function certificateState(certificate: Certificate): State {
  const state = stateOf(certificate.host || certificate.source);
  const label = words(CertificateState[certificate.state]);
  const { lastError, issuer, expiresAt, nodes } = certificate;
  const validity = `Issued by ${issuer}, valid until ${new Date(millis(expiresAt)).toUTCString()}.`;
  const errors = nodes.filter(({ error }) => error).map(({ nodeName, error }) => `${nodeName}: ${error}`);
  switch (certificate.state) {
    case CertificateState.VALID:
      if (errors.length > 0) return state('warn', 'Not served everywhere', errors.slice(0, 5).join('\n'));
      return state(
        'good',
        label,
        `${validity} Served by ${count(nodes.filter(({ current }) => current).length, 'node')}.`,
      );
    case CertificateState.PENDING:
      return state('busy', label, lastError || 'The first certificate is being ordered.');
    case CertificateState.RENEWING:
      return state('busy', label, `${validity} Its successor is being ordered.`);
    case CertificateState.UNUSED:
      return state('idle', label, 'No route uses this certificate, so it is not renewed.');
    default:
      return state('bad', label, lastError || validity);
  }
}

export function poolState({ spec, trouble, note, staying, obstacles }: Pool): State {
  const state = stateOf(spec?.name ?? '');
  if (!trouble && Object.keys(obstacles).length > 0) return state('warn', 'Blocked', note);
  return trouble
    ? state('bad', 'Failing', trouble)
    : state('good', 'OK', note || `The pool has ${count(staying, 'node')} and reports no error.`);
}

export function memberState(member: Member, report: GetMemberStatusResponse | undefined): State {
  const state = stateOf(member.name);
  if (report && !report.status) return state('bad', 'Unreachable', report.problem.replace(/ \(os error \d+\)/, ''));
  if (member.health === MemberHealth.UNREACHABLE)
    return state('bad', 'Unreachable', 'It does not respond to heartbeats.');
  if (member.stateDiffers)
    return state('bad', 'State differs', 'Its state differed from the majority at the last comparison.');
  if (member.health === MemberHealth.LAGGING)
    return state('warn', 'Lagging', 'It responds, but has not stored the latest changes.');
  if (!report?.status) return state('idle', 'Unknown', 'The master has not reported its status yet.');
  const { leader, term, appliedIndex } = report.status;
  if (!leader) return state('warn', 'No leader', 'An election needs a majority of the voters.');
  if (member.role === MemberRole.LEARNER) return state('busy', 'Learner', 'It receives the log but does not vote yet.');
  return state(
    'good',
    leader === member.name ? 'Leader' : 'Follower',
    `${leader} was elected in term ${term}. This master has applied the log up to entry ${appliedIndex}.`,
  );
}

export function clusterStates(status: GetStatusResponse | undefined): State[] {
  const state = stateOf('Cluster');
  return [
    status?.recoveryOpen &&
      state(
        'bad',
        'Recovery open',
        'A backup was restored. Nothing starts, stops or moves until you run: skein recovery finish',
      ),
    status?.upgradeWaitsFor && state('busy', 'Upgrading', status.upgradeWaitsFor),
  ].flatMap((one) => one || []);
}

const FINDINGS: Partial<Record<FindingStatus, [Tone, string]>> = {
  [FindingStatus.OK]: ['good', 'OK'],
  [FindingStatus.WARNING]: ['warn', 'Warning'],
  [FindingStatus.FAILED]: ['bad', 'Failed'],
};

export function findingState({ status, check, message, remedy }: Finding): State {
  const [tone, label] = FINDINGS[status] ?? ['idle', 'Skipped'];
  return stateOf(check)(tone, label, remedy ? `${message}\nNext: ${remedy}` : message);
}
