// Plans, deploys and rolls back stacks. The masters commit each deployment as a whole.
import { Code, ConnectError } from '@connectrpc/connect';
import type { PlannedInstance } from '$proto/service_pb';
import { type Deployment, StackService } from '$proto/stack_pb';
import { cluster } from '../api/cluster.svelte';
import { preconditionOf, violationsOf } from '../api/errors';
import { call, codeOf, messageOf, newRequestId } from '../api/rpc.svelte';
import {
  type Finding,
  type ObjectChange,
  changesOf,
  describeDeployment,
  effectOfRollback,
  finding,
  hasSucceeded,
  isProject,
  projectPaths,
  warning,
} from '../model/deployment';
import { type FieldChange, difference } from '../model/difference';
import { skein } from '../model/format';
import { serviceName } from '../model/objects';
import { link } from '../shell/route.svelte';
import type { Action, Plan } from './action';

const rpc = StackService.method;

export interface Upload {
  files: Record<string, Uint8Array>;
  composeFiles: string[];
  stack: string;
  variables: Record<string, string>;
  preferProject: boolean;
  emptyDirectories: string[];
}

export interface StackPlan {
  stack: string;
  isProject: boolean;
  /** The number that the deployment would get. */
  number: bigint;
  objects: (ObjectChange & { changes: FieldChange[] })[];
  instances: PlannedInstance[];
  apply(options: { message: string; rollbackOnFailure: boolean }): Promise<Deployment>;
}

export interface Review {
  findings: Finding[];
  /** Unset if any finding is an error. */
  plan?: StackPlan;
}

function required({ deployment }: { deployment?: Deployment }): Deployment {
  if (!deployment) throw new Error('The response contains no deployment.');
  return deployment;
}

export async function planDeployment(compose: Upload, prune: boolean): Promise<Review> {
  try {
    const request = { compose, prune, validateOnly: true, includeServices: true, predictInstances: true };
    const response = await call(rpc.deployStack, request);
    const { planEtag, instances } = response;
    const planned = required(response);
    const specs = new Map(response.services.map((service) => [serviceName(service), service.spec]));
    // A project that has no history yet is shown without the names of its paths.
    const latest = isProject(planned)
      ? await call(rpc.getDeployment, { stack: planned.stack, includeDefinition: true }).catch(() => undefined)
      : undefined;
    const paths = projectPaths(latest);
    const objects = changesOf(planned).map(({ name, result }) => ({
      name,
      result,
      changes: result === 'Updated' ? difference(cluster.service(name)?.spec, specs.get(name), paths) : [],
    }));
    const apply: StackPlan['apply'] = async (options) =>
      required(await call(rpc.deployStack, { compose, prune, planEtag, ...options, requestId: newRequestId() }));
    return {
      findings: response.warnings.map(warning),
      plan: { stack: planned.stack, isProject: isProject(planned), number: planned.number, objects, instances, apply },
    };
  } catch (error) {
    const findings = violationsOf(error).map(([position, message]) => finding(true, position, message));
    if (findings.length === 0) throw error;
    return { findings };
  }
}

/** After these, a write may still have been committed. */
const INCONCLUSIVE = [Code.Unknown, Code.Unavailable, Code.DeadlineExceeded, Code.Canceled, Code.Internal];

export function describeApplyError(error: unknown): string {
  if (preconditionOf(error) === 'STALE_PLAN')
    return 'The stack changed after the plan was made, so nothing was applied. Review the new plan.';
  return INCONCLUSIVE.includes(codeOf(error))
    ? `The deployment may have been applied, so check the stack's history: ${messageOf(error)}`
    : `Nothing was applied: ${messageOf(error)}`;
}

async function planRollback(stack: string, to: bigint): Promise<Plan> {
  const planned = required(await call(rpc.rollBackStack, { stack, to, validateOnly: true }));
  const changes = changesOf(planned).filter(({ result }) => result !== 'Unchanged');
  const target = await call(rpc.getDeployment, { stack, number: to, includeDefinition: true });
  // The masters compare with the deployment that the latest rollbacks have restored.
  const { deployments } = await call(rpc.listDeployments, { stack });
  const origin = deployments.reduce((later, one) => (later.restores === one.number ? one : later)).number;
  const effect = effectOfRollback(
    await call(rpc.getDeployment, { stack, number: origin, includeDefinition: true }),
    target,
  );
  let isSent = false;
  return {
    summary: `Returns all services to deployment ${to}. ${changes.length > 0 ? 'Volumes are kept.' : 'None of them changes.'}`,
    command: skein(
      ...(isProject(planned) ? ['compose', '-p', stack, 'rollback'] : ['stack', 'rollback', stack]),
      '--to',
      String(to),
    ),
    details: changes.map(({ name, result }) => `${name} is ${result.toLowerCase()}`),
    changes: effect.changes,
    warnings: [...planned.warnings, ...effect.warnings],
    async apply(requestId) {
      // RollBackStack has no etag. A retry skips this check, which would find its own deployment.
      if (!isSent && required(await call(rpc.getDeployment, { stack })).number >= planned.number)
        throw new ConnectError(`stack ${stack} was deployed in the meantime`, Code.Aborted);
      isSent = true;
      const { number } = required(await call(rpc.rollBackStack, { stack, to, requestId }));
      location.hash = link('stacks', stack, { deployment: String(number) });
    },
  };
}

export function rollBackStack(stack: string, deployments: Deployment[], target: bigint): Action {
  const choices = deployments
    .filter(hasSucceeded)
    .map((one): [string, string] => [String(one.number), describeDeployment(one)]);
  return {
    label: 'Roll back',
    subject: stack,
    stack,
    method: rpc.rollBackStack,
    fields: [{ name: 'to', label: 'To deployment', initial: String(target), choices }],
    plan: ({ to = '' }) => planRollback(stack, BigInt(to)),
  };
}
