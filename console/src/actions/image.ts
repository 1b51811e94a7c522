// Looks up followed tags, and starts their updates, which the masters finish without the page.
import { type FollowedImage, ImageUpdateState } from '$proto/image_pb';
import { OperationService } from '$proto/operation_pb';
import { call } from '../api/rpc.svelte';
import { skein } from '../model/format';
import type { Action } from './action';

/** A registry can take longer than an ordinary call is given. */
const LOOKUP = { timeout: 120_000 };

export function lookUpImage({ stack, image, automatic }: FollowedImage): Action {
  const method = OperationService.method.updateImages;
  return {
    label: 'Look up',
    subject: `${image} of ${stack}`,
    method,
    stack,
    plan: () => ({
      summary: `Asks the registry for the tag’s digest.${automatic ? ' An update that is then due starts.' : ''}`,
      command: skein('image', 'updates', stack, '--check'),
      async apply(requestId) {
        const { warnings } = await call(method, { stack, image, lookUpOnly: true, requestId }, LOOKUP);
        if (warnings.length > 0) throw new Error(warnings.join('\n'));
      },
    }),
  };
}

export function updateImage({ stack, image, services }: FollowedImage, state: ImageUpdateState): Action {
  const [method, retryRejected] = [OperationService.method.updateImages, state === ImageUpdateState.REJECTED];
  return {
    label: retryRejected ? 'Retry' : 'Update',
    subject: `${image} of ${stack}`,
    method,
    stack,
    fields: [{ name: 'skip', label: 'Skip the rehearsal on a copy of the data', kind: 'checkbox' }],
    async plan({ skip }) {
      const request = { stack, image, retryRejected, skipRehearsal: !!skip };
      const { operation } = await call(method, { ...request, validateOnly: true });
      if (!operation) throw new Error(`${image} has no new digest.`);
      const flags = [...(retryRejected ? ['--retry'] : []), ...(skip ? ['--skip-rehearsal'] : [])];
      return {
        summary: `Updates ${services.join(', ')} to the tag’s latest digest, regardless of its age and the schedule.`,
        details: [`The latest known digest is ${operation.image}`],
        warnings: skip ? ['Production is the first to run this image on its data.'] : [],
        command: skein('image', 'update', stack, image, ...flags),
        async apply(requestId) {
          const { operation, warnings } = await call(method, { ...request, requestId }, LOOKUP);
          if (!operation) throw new Error(warnings.join('\n') || `${image} no longer has a new digest.`);
        },
      };
    },
  };
}
