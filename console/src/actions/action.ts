// A change that the user can request. Only a plan can apply it, so nothing changes before its plan was shown.
import type { DescMethod } from '@bufbuild/protobuf';
import type { PlannedInstance } from '$proto/service_pb';
import { cluster } from '../api/cluster.svelte';
import { may } from '../api/session.svelte';
import type { FieldChange } from '../model/difference';

export type Values = Record<string, string>;

export interface Plan {
  summary: string;
  command: string;
  details?: string[];
  warnings?: string[];
  changes?: FieldChange[];
  instances?: PlannedInstance[];
  /** Retries pass the same `requestId`. */
  apply(requestId: string, progress: (text: string) => void): Promise<unknown>;
}

export interface Action {
  label: string;
  subject: string;
  /** The call whose access level decides who is offered the action. */
  method: DescMethod;
  stack?: string;
  /** The likely next step in the subject's current state. */
  suggested?: boolean;
  fields?: { name: string; label: string; initial: string; numeric?: boolean; choices?: string[] }[];
  plan(values: Values): Promise<Plan> | Plan;
}

export function offered(actions: (Action | false | undefined)[]): Action[] {
  if (cluster.connection !== 'live') return [];
  return actions.filter((action): action is Action => !!action && may(action.method, action.stack));
}
