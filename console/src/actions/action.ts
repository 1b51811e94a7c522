// A change that the user can request. Only a plan can apply it, so nothing changes before its plan was shown.
import type { DescMethod } from '@bufbuild/protobuf';
import type { PlannedInstance } from '$proto/service_pb';
import { cluster } from '../api/cluster.svelte';
import { may } from '../api/session.svelte';
import type { FieldChange } from '../model/difference';

export type Values = Record<string, string>;

export interface Field {
  name: string;
  label: string;
  initial?: string;
  placeholder?: string;
  /** A checkbox has the value `on` or the empty string. */
  kind?: 'numeric' | 'secret' | 'checkbox';
  choices?: (string | [value: string, label: string])[];
  /** There is no plan while it is empty. */
  required?: boolean;
  /** A field that does not apply is hidden, and has no value. */
  applies?(values: Values): boolean;
}

/** What the user must read or copy after an action. The dialog stays open to show it. */
export interface Result {
  text: string;
  command?: string;
}

export interface Plan {
  summary: string;
  /** Unset if no single command does the same. */
  command?: string;
  details?: string[];
  warnings?: string[];
  changes?: FieldChange[];
  instances?: PlannedInstance[];
  /** The name that the user must type, because the action cannot be undone. */
  confirm?: string;
  /** Retries pass the same `requestId`. */
  apply(requestId: string, progress: (text: string) => void, show: (result: Result) => void): Promise<unknown>;
}

export interface Action {
  label: string;
  subject: string;
  /** The text of its button, if `label` alone would be unclear. */
  caption?: string;
  /** The call whose access level decides who is offered the action. */
  method: DescMethod;
  stack?: string;
  /** The likely next step in the subject's current state. */
  suggested?: boolean;
  fields?: Field[];
  plan(values: Values): Promise<Plan> | Plan;
}

export function offered(actions: (Action | false | undefined)[]): Action[] {
  if (cluster.connection !== 'live') return [];
  return actions.filter((action): action is Action => !!action && may(action.method, action.stack));
}
