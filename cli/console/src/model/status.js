// What an object's status says, in a word and a tone.

import { MEMBERS, PLACEMENTS } from './federation.js';

/** @import { Condition, KubeObject, Status, Tone } from './types.js' */

const GOOD = /^(Running|Ready|Active|Bound|Available|Healthy|Approved,Issued|True)$/;
const IDLE = /^(Completed?|Succeeded|Normal|Suspended|Released|)$/;
const BAD = /Err|BackOff|Fail|NotReady|Unknown|Unhealthy|Evicted|OOM|Invalid|Lost|Denied|Exceeded|OutOf|Cannot|ExitCode|Signal|False/;

/**
 * The tone of a status column's text.
 * @param {string} text
 * @returns {Tone}
 */
export function toneOf(text) {
  if (GOOD.test(text)) return 'good';
  if (IDLE.test(text)) return 'idle';
  return BAD.test(text) ? 'bad' : 'busy';
}

/**
 * A running pod is good only if all its containers are ready.
 * @param {string} status
 * @param {string} ready as in `1/2`
 * @returns {Tone}
 */
export function podTone(status, ready) {
  const [have, want] = ready.split('/');
  return status === 'Running' && have !== want ? 'busy' : toneOf(status);
}

/**
 * @param {KubeObject} object
 * @returns {Condition[]}
 */
export function conditions(object) {
  const all = object.status?.conditions;
  return Array.isArray(all) ? all.filter((one) => typeof one?.type === 'string') : [];
}

/**
 * @param {Condition} condition
 * @returns {Tone}
 */
export function conditionTone({ type, status }) {
  if (status !== 'True' && status !== 'False') return 'busy';
  if (type === 'ScaledToZero') return 'good';
  const isNegative = /Pressure|Unavailable|Fail|Degraded|Stalled|Disruption|Error/.test(type);
  return isNegative === (status === 'True') ? 'bad' : 'good';
}

/**
 * @param {KubeObject} node
 * @returns {Status}
 */
export function nodeStatus(node) {
  const all = conditions(node);
  if (all.find(({ type }) => type === 'Ready')?.status !== 'True') return { text: 'NotReady', tone: 'bad' };
  const pressure = all.find(({ type, status }) => type.endsWith('Pressure') && status === 'True');
  if (pressure) return { text: pressure.type, tone: 'busy' };
  return node.spec?.unschedulable ? { text: 'Cordoned', tone: 'busy' } : { text: 'Ready', tone: 'good' };
}

/**
 * Of a federation's Member or Placement.
 * @param {KubeObject} object
 * @returns {Status}
 */
export function readiness(object) {
  const { status, reason } = conditions(object).find(({ type }) => type === 'Ready') ?? {};
  if (status === 'True') return { text: 'Ready', tone: 'good' };
  return { text: reason ?? 'Unknown', tone: status === 'False' && object.kind === 'Member' ? 'bad' : 'busy' };
}

/** @typedef {Status & {desired: number, ready: number, updated: number}} Rollout */

/**
 * Of a Deployment, StatefulSet, DaemonSet or ReplicaSet.
 * @param {KubeObject} workload
 * @returns {Rollout}
 */
export function rollout(workload) {
  const { kind, metadata, spec = {}, status = {} } = workload;
  const [desired = 0, ready = 0, updated = 0, existing = 0] = kind === 'DaemonSet'
    ? [status.desiredNumberScheduled, status.numberReady, status.updatedNumberScheduled, status.currentNumberScheduled]
    : [spec.replicas, status.readyReplicas, kind === 'ReplicaSet' ? status.replicas : status.updatedReplicas, status.replicas];
  /** @type {(text: string, tone: Tone) => Rollout} */
  const is = (text, tone) => ({ text, tone, desired, ready, updated });
  const strategy = spec.updateStrategy;
  const toUpdate = strategy?.type === 'OnDelete' ? 0 : desired - (strategy?.rollingUpdate?.partition ?? 0);
  if (spec.paused) return is('Paused', 'idle');
  if ((status.observedGeneration ?? 0) < (metadata.generation ?? 0)) return is('Updating', 'busy');
  const isStalled = conditions(workload).some(
    (one) => one.reason === 'ProgressDeadlineExceeded' || (one.type === 'ReplicaFailure' && one.status === 'True'),
  );
  if (isStalled) return is('Stalled', 'bad');
  if (updated < toUpdate || existing > desired) return is(updated < existing ? 'Rolling out' : 'Scaling', 'busy');
  if (desired === 0) return is('Scaled to zero', 'idle');
  if (ready === 0) return is('Unavailable', 'bad');
  return ready < desired ? is('Degraded', 'busy') : is('Available', 'good');
}

/**
 * @param {{ready?: boolean, state?: Record<string, {reason?: string, exitCode?: number}>} | undefined} container its status
 * @returns {Status}
 */
export function containerStatus(container) {
  const { running, waiting, terminated } = container?.state ?? {};
  if (running) return container?.ready ? { text: 'Running', tone: 'good' } : { text: 'Not ready', tone: 'busy' };
  if (terminated) return { text: terminated.reason ?? 'Terminated', tone: terminated.exitCode ? 'bad' : 'idle' };
  const text = waiting?.reason ?? 'Waiting';
  return { text, tone: toneOf(text) };
}

/**
 * A pod's containers with their statuses, the regular ones first.
 * @param {KubeObject} pod
 * @returns {{spec: Record<string, any>, status: Record<string, any> | undefined, role: string}[]}
 */
export function containers(pod) {
  const groups = [['container', ''], ['initContainer', 'init'], ['ephemeralContainer', 'ephemeral']];
  return groups.flatMap(([field, role]) => {
    /** @type {Record<string, any>[][]} */
    const [specs = [], statuses = []] = [pod.spec?.[`${field}s`], pod.status?.[`${field}Statuses`]];
    const byName = new Map(statuses.map((status) => [status.name, status]));
    return specs.map((spec) => ({ spec, role, status: byName.get(spec.name) }));
  });
}

/** The kinds that {@link rollout} understands, and that can be restarted. */
export const WORKLOADS = ['deployments.apps', 'statefulsets.apps', 'daemonsets.apps'];

/**
 * @param {string} kind its id
 * @param {KubeObject} object
 * @returns {Status | undefined}
 */
export function statusOf(kind, object) {
  if (object.metadata.deletionTimestamp) return { text: 'Terminating', tone: 'busy' };
  if (kind === 'nodes') return nodeStatus(object);
  if (kind === MEMBERS || kind === PLACEMENTS) return readiness(object);
  if (WORKLOADS.includes(kind) || kind === 'replicasets.apps') return rollout(object);
  if (kind === 'pods') {
    const all = containers(object).filter(({ status }) => status).map(({ status }) => containerStatus(status));
    const worst = all.find(({ tone }) => tone === 'bad') ?? all.find(({ tone }) => tone === 'busy');
    if (worst) return worst;
  }
  const phase = object.status?.phase;
  return typeof phase === 'string' ? { text: phase, tone: toneOf(phase) } : undefined;
}

/**
 * When an event was last seen.
 * @param {KubeObject} event
 * @returns {string}
 */
export function lastSeen(event) {
  return event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;
}
