// Jobs with their latest runs: their list, and the job whose details are open.

import { $, age, ask, element, nameLink, number, patch, quiet, who } from './common.js';
import { showOutcome } from './records.js';
import { ZONE, moment } from './span.js';

/** @import { Child, Client, Resource } from './common.js' */
/**
 * @typedef {Client & {name: string, period: {from_ms: number, until_ms: number}, started_ms: number, ended_ms: number | null,
 *   outcome: string, status: number | null, marked: boolean, hung: boolean, overdue: boolean,
 *   schedule: {expression: string, time_zone: string, next_start_ms: number} | null, seen_ms?: number | null}} Job
 *   The page adds `seen_ms` to a job from the service's copy, which can be old.
 */

/** @param {Job} job */
export const showState = (job) => [
  showOutcome(job.hung ? { outcome: 'hung' } : job), ...(job.overdue ? [' ', showOutcome({ outcome: 'overdue' })] : [])];

/** @param {Job} job */
function runTime(job) {
  const end = job.outcome === 'running' ? (job.seen_ms ?? Date.now()) : job.ended_ms;
  return end === null ? '–' : age(end - job.started_ms);
}

/** @param {Job} job */
const showSchedule = ({ schedule, period }) => (schedule
  ? [element('code', {}, schedule.expression), ' ', element('span', { className: 'quiet zone' }, schedule.time_zone)]
  : [`once per ${age(period.until_ms - period.from_ms).replace(/^1 day$/, 'day')}`]);

/** @param {Job} job */
const showNext = (job) => [
  element('span', { className: job.overdue ? 'bad' : '' }, moment(job.schedule?.next_start_ms ?? job.period.until_ms)),
  ...(job.marked || job.outcome === 'running' ? [] : [element('br'), quiet('a retry may start sooner')])];

/** @param {Record<string, string>} search */
export async function findJobs(search) {
  /** @type {{rows: Job[], total: number, stale: boolean, partial: boolean, omitted: number, updated_ms: number | null}} */
  const { partial, omitted, ...found } = await ask(`v1/search?${new URLSearchParams({ ...search, list: 'jobs' })}`);
  const notes = [
    ...(partial ? ['The service is still loading the jobs.'] : []),
    ...(omitted > 0 ? [`The list omits ${number(omitted)} older jobs. To find one, search for the beginning of its name.`] : []),
    `Times are in the time zone ${ZONE}.`,
  ];
  return { ...found, rows: found.rows.map((job) => ({ ...job, seen_ms: found.updated_ms })), notes };
}

export const JOBS = {
  title: 'Jobs',
  sort: 'waiting',
  empty: ['No jobs have run yet. To start one, run:', "lockctl run --schedule '0 3 * * *' --time-zone UTC report -- date"],
  find: findJobs,
  /** @type {{title: string, kind?: string, sort?: string[], cell: (job: Job) => Child[]}[]} */
  columns: [
    { title: 'Job', sort: ['name', 'ascending'], cell: (job) => [nameLink({ kind: 'lock', name: job.name })] },
    { title: 'Last outcome', sort: ['waiting', 'descending'], cell: showState },
    { title: 'Started', kind: 'moment', sort: ['time', 'descending'], cell: (job) => [moment(job.started_ms)] },
    { title: 'Duration', kind: 'number', cell: (job) => [runTime(job)] },
    { title: 'Run by', kind: 'wide', sort: ['holder', 'ascending'], cell: (job) => [who(job)] },
    { title: 'Schedule', cell: showSchedule },
    { title: 'Next start', kind: 'moment', cell: showNext },
  ],
};

/** The name whose job is on the page, and whether a request for it is open. */
let shown = { name: '', isAsking: false };

/** @param {Resource} resource */
export async function updateJob(resource) {
  const name = resource.kind === 'lock' ? resource.name : '';
  if (name !== shown.name) {
    shown = { name, isAsking: false };
    patch($('job'), []);
  }
  const asked = shown;
  if (!name || asked.isAsking) return;
  asked.isAsking = true;
  try {
    /** @type {{jobs: Job[]}} */
    const { jobs: [job] } = await ask(`v1/jobs?${new URLSearchParams({ name })}`);
    if (asked !== shown) return;
    patch($('job'), job ? [element('h3', {}, 'Latest run of this job'), element('dl', { className: 'facts' },
      ...JOBS.columns.slice(1).map(({ title, cell }) => element('div', {}, element('dt', {}, title), element('dd', {}, ...cell(job)))))] : []);
  } catch {
    // The sections with the holders and the history report the same failure.
  } finally {
    asked.isAsking = false;
  }
}
