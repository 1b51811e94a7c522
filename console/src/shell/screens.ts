// The screens, in the order of the navigation.
import type { DescMethod } from '@bufbuild/protobuf';
import { AccessService } from '$proto/access_pb';
import { StackService } from '$proto/stack_pb';
import { may } from '../api/session.svelte';
import type { IconName } from '../ui/Icon.svelte';

export type Deferred = typeof import('./deferred');
type ComponentName = keyof Deferred;

export interface Screen {
  path: string;
  title: string;
  icon: IconName;
  /** Unset for the overview, which is part of the first load. */
  component?: ComponentName;
  /** Pressed after `g`. */
  key: string;
  /** Starts a group in the navigation. */
  group?: string;
  /** Further search terms for the palette. */
  contents?: string;
  requires?: DescMethod;
}

export const SCREENS: Screen[] = [
  { path: '', title: 'Overview', icon: 'overview', key: 'o' },
  { path: 'alerts', title: 'Alerts', icon: 'alert', key: 'a', component: 'Alerts', contents: 'Silences, rules' },
  { path: 'timeline', title: 'Timeline', icon: 'timeline', key: 't', component: 'Timeline', contents: 'Events' },
  {
    path: 'stacks',
    title: 'Stacks',
    icon: 'stack',
    key: 'k',
    component: 'Stacks',
    contents: 'Compose projects',
    group: 'Workloads',
  },
  { path: 'services', title: 'Services', icon: 'service', key: 's', component: 'Services' },
  { path: 'instances', title: 'Instances', icon: 'instance', key: 'i', component: 'Instances' },
  { path: 'sizes', title: 'Sizes', icon: 'size', key: 'z', component: 'Sizes', contents: 'Recommendations' },
  { path: 'jobs', title: 'Jobs', icon: 'job', key: 'j', component: 'Jobs' },
  {
    path: 'deploy',
    title: 'Deploy',
    icon: 'upload',
    key: 'd',
    component: 'Deploy',
    contents: 'Plan and apply a Compose file',
    requires: StackService.method.deployStack,
  },
  {
    path: 'routes',
    title: 'Routes',
    icon: 'route',
    key: 'r',
    component: 'Routes',
    contents: 'Certificates, ports',
    group: 'Resources',
  },
  { path: 'networks', title: 'Networks', icon: 'network', key: 'w', component: 'Networks' },
  { path: 'volumes', title: 'Volumes', icon: 'volume', key: 'v', component: 'Volumes', contents: 'Backups' },
  { path: 'images', title: 'Images', icon: 'image', key: 'e', component: 'Images', contents: 'Updates' },
  { path: 'configs', title: 'Configs and secrets', icon: 'file', key: 'c', component: 'Configs' },
  { path: 'nodes', title: 'Nodes', icon: 'node', key: 'n', component: 'Nodes', contents: 'Pools', group: 'Cluster' },
  {
    path: 'masters',
    title: 'Masters',
    icon: 'master',
    key: 'm',
    component: 'Masters',
    contents: 'Diagnosis and backups',
  },
  {
    path: 'users',
    title: 'Users and tokens',
    icon: 'user',
    key: 'u',
    component: 'Users',
    requires: AccessService.method.listUsers,
  },
];

/** The screens of individual objects, at #/PATH/ID. */
export const DETAILS = new Map<string, ComponentName>([
  ['services', 'Service'],
  ['instances', 'Instance'],
  ['nodes', 'Node'],
  ['stacks', 'Stack'],
]);

export const allowedScreens = (): Screen[] => SCREENS.filter(({ requires }) => !requires || may(requires));
