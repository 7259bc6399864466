// How things are: the node's own sentence, which the command line shows too, and behind it the warnings in full.
import type { Cluster } from './answers'
import { Time } from './parts'

const Runbook = ({ path }: { path?: string | null }) => path ? <> <a href={path} target="_blank">Runbook</a></> : null

export const Health = ({ cluster: { health, warnings } }: { cluster: Cluster }) => {
  const { state, text, since, runbook } = health
  const sentence = <><strong role="status">{text}</strong>{since !== null && <> since <Time at={since}/></>}</>
  return <div class={`health ${state}`}>
    {warnings.length === 0 ? <p>{sentence}</p> : <details open={state === 'not_serving'}>
      <summary>{sentence}</summary>
      {warnings.map(({ about, since, text, runbook }, place) => <p key={`${about} ${place}`}>
        {since !== null && <strong>Since <Time at={since}/>: </strong>}{text}.<Runbook path={runbook}/>
      </p>)}
    </details>}
    <Runbook path={runbook}/>
  </div>
}
