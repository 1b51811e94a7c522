// Picks the events that can explain a chart.
import { type Event, Severity } from '$proto/event_pb';
import type { Tone } from './state';

export const CAUSES = {
  Deployment: 'busy',
  Scaling: 'idle',
  'OOM kill': 'bad',
  Alert: 'warn',
  Failure: 'warn',
} satisfies Record<string, Tone>;
export type Cause = keyof typeof CAUSES;

const CHANGES: Record<string, Cause> = {
  DeploymentStarted: 'Deployment',
  StackRolledBack: 'Deployment',
  ServiceCreated: 'Deployment',
  ServiceUpdated: 'Deployment',
  RolloutRolledBack: 'Deployment',
  NodeDown: 'Failure',
  AlertFiring: 'Alert',
};
const FAILURES = ['InstanceRestarted', 'InstanceFailed', 'InstanceWarning', 'JobFailed'];
const SCALING = ['ServiceScaled', 'PoolGrows', 'PoolShrinks'];
/**
 * Events have only text. These are the agents' fixed phrases in `common/src/cause/recorded.rs`; a shorter one would
 * also match the output of a failed health check.
 */
const OOM_KILL = /out of memory \(exit code \d+\)|(process|node) ran out of memory/;

/** Each group is listed separately, so that a crash loop cannot push its deployment off the page. */
export const REASON_GROUPS = [Object.keys(CHANGES), SCALING, FAILURES];

export function causeOf({ reason, message, severity }: Event): Cause | undefined {
  if (SCALING.includes(reason)) return 'Scaling';
  if (reason === 'AlertFiring' && severity !== Severity.WARNING) return undefined;
  if (!FAILURES.includes(reason)) return CHANGES[reason];
  if (OOM_KILL.test(message)) return 'OOM kill';
  return reason !== 'InstanceWarning' && severity === Severity.WARNING ? 'Failure' : undefined;
}
