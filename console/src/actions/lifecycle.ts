// Stops and starts a stack, as `skein compose` does.
import { StackService } from '$proto/stack_pb';
import { call } from '../api/rpc.svelte';
import { count, skein } from '../model/format';
import { serviceName } from '../model/objects';
import type { Action } from './action';
import { lostEntrances } from './removal';

const rpc = StackService.method;
const options = { rerun: true };

export const stopStack = (stack: string): Action => ({
  label: 'Stop',
  subject: stack,
  stack,
  method: rpc.stopStack,
  async plan() {
    const { services } = await call(rpc.stopStack, { stack, validateOnly: true });
    return {
      summary: `Stops ${count(services.length, 'service')}, each after its dependents. Settings and volumes are kept.`,
      warnings: lostEntrances(services),
      details: services.map((service) => `${serviceName(service)} stops`),
      command: skein('compose', '-p', stack, 'stop'),
      apply: (requestId) => call(rpc.stopStack, { stack, requestId }),
    };
  },
});

export const startStack = (stack: string): Action => ({
  label: 'Start',
  subject: stack,
  stack,
  method: rpc.startStack,
  async plan() {
    const { services } = await call(rpc.startStack, { stack, options, validateOnly: true });
    return {
      summary: `Starts ${count(services.length, 'service')}, each after its dependencies. Jobs and one-shot services that have finished run again.`,
      details: services.map((service) => `${serviceName(service)} starts`),
      command: skein('compose', '-p', stack, 'start'),
      apply: (requestId) => call(rpc.startStack, { stack, options, requestId }),
    };
  },
});
