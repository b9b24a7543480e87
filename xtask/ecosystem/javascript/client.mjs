// Tests of @kubernetes/client-node against a cluster. They run in order, and share one pod.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { PassThrough, Readable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import * as k8s from '@kubernetes/client-node';

/** @typedef {{metadata?: {name?: string}, data?: Record<string, string>}} Resource */

const POLL_MILLISECONDS = 500;
const namespace = 'default';
const pod = { namespace, name: 'web' };
const config = new k8s.KubeConfig();
config.loadFromFile(process.env.KUBECONFIG ?? assert.fail('KUBECONFIG is not set'));
const core = config.makeApiClient(k8s.CoreV1Api);

/**
 * Polls until the condition holds. The test runner's timeout bounds it.
 * @param {() => Promise<boolean | undefined>} condition
 */
async function until(condition) {
  while (!(await condition())) await sleep(POLL_MILLISECONDS);
}

before(async () => {
  await until(async () => (await core.listNamespacedServiceAccount({ namespace })).items.length > 0);
  const container = {
    name: 'web',
    image: 'example/busybox:1',
    command: ['sh', '-c', 'echo started; echo hello >/tmp/index.html; exec httpd -f -h /tmp'],
    readinessProbe: { httpGet: { port: 80 }, periodSeconds: 1 },
  };
  const spec = { containers: [container], terminationGracePeriodSeconds: 1 };
  await core.createNamespacedPod({ namespace, body: { metadata: pod, spec } });
  await until(async () => (await core.readNamespacedPod(pod)).status?.containerStatuses?.[0].ready);
});

test('an informer sees a create, each type of patch and a delete', async (context) => {
  const target = { namespace, name: 'watched' };
  const list = () => core.listNamespacedConfigMap({ namespace });
  const informer = k8s.makeInformer(config, `/api/v1/namespaces/${namespace}/configmaps`, list);
  /** @type {string[]} */
  const seen = [];
  for (const verb of /** @type {const} */ (['add', 'update', 'delete'])) {
    informer.on(verb, (/** @type {Resource} */ object) => {
      if (object.metadata?.name === target.name) seen.push(`${verb} ${object.data?.key}`);
    });
  }
  await informer.start();
  context.after(() => informer.stop());

  await core.createNamespacedConfigMap({ namespace, body: { metadata: target, data: { key: 'new' } } });
  const patches = {
    [k8s.PatchStrategy.JsonPatch]: [{ op: 'replace', path: '/data/key', value: 'json' }],
    [k8s.PatchStrategy.MergePatch]: { data: { key: 'merge' } },
    [k8s.PatchStrategy.StrategicMergePatch]: { data: { key: 'strategic' } },
  };
  for (const [type, body] of Object.entries(patches)) {
    await core.patchNamespacedConfigMap({ ...target, body }, k8s.setHeaderOptions('Content-Type', type));
  }
  await core.deleteNamespacedConfigMap(target);
  await until(async () => seen.at(-1)?.startsWith('delete'));
  assert.deepEqual(seen, ['add new', 'update json', 'update merge', 'update strategic', 'delete strategic']);
});

test('server-side apply reports a conflict unless forced', async () => {
  const objects = k8s.KubernetesObjectApi.makeApiClient(config);
  const apply = (/** @type {string} */ manager, force = false) => {
    const object = { apiVersion: 'v1', kind: 'ConfigMap', metadata: { namespace, name: 'applied' }, data: { manager } };
    return objects.patch(object, undefined, undefined, manager, force, k8s.PatchStrategy.ServerSideApply);
  };
  await apply('first');
  await assert.rejects(apply('second'), { code: 409 });
  assert.equal((await apply('second', true)).data.manager, 'second');
});

test('logs stream', async () => {
  const output = new PassThrough();
  await new k8s.Log(config).log(namespace, pod.name, 'web', output);
  assert.equal(await text(output), 'started\n');
});

test('exec passes stdin with its EOF, both outputs and the exit code', async () => {
  const [stdout, stderr] = [new PassThrough(), new PassThrough()];
  const command = ['sh', '-c', 'tr a-z A-Z; echo warning >&2; exit 3'];
  /** @type {{details?: {causes?: object[]}}} */
  const status = await new Promise((resolve, reject) => {
    const stdin = Readable.from(['input']);
    new k8s.Exec(config).exec(namespace, pod.name, 'web', command, stdout, stderr, stdin, false, resolve).catch(reject);
  });
  assert.deepEqual(status.details?.causes, [{ reason: 'ExitCode', message: '3' }]);
  assert.deepEqual([await text(stdout), await text(stderr)], ['INPUT', 'warning\n']);
});

test('a port-forward carries an HTTP request', async (context) => {
  const server = createServer((socket) => {
    void new k8s.PortForward(config).portForward(namespace, pod.name, [80], socket, null, socket);
  });
  context.after(() => server.close());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const { port } = /** @type {import('node:net').AddressInfo} */ (server.address());
  assert.equal(await (await fetch(`http://127.0.0.1:${port}/`)).text(), 'hello\n');
});

test("the metrics API reports the pod's memory", async () => {
  await until(async () => {
    /** @type {{Pod: Resource, Memory: {CurrentUsage: number | bigint}}[]} */
    const usage = await k8s.topPods(core, new k8s.Metrics(config), namespace);
    return usage.some(({ Pod, Memory }) => Pod.metadata?.name === pod.name && Memory.CurrentUsage > 0);
  });
});

test('an eviction deletes the pod', async () => {
  await core.createNamespacedPodEviction({ ...pod, body: { apiVersion: 'policy/v1', kind: 'Eviction', metadata: pod } });
  await until(async () => (await core.listNamespacedPod({ namespace })).items.length === 0);
  await assert.rejects(core.readNamespacedPod(pod), { code: 404 });
});
