// Messages: as they come, a form to publish one, and what the cluster keeps for later subscribers.
import { useState } from 'preact/hooks'
import { draftOf, Publish } from './publish'
import { Retained } from './retained'
import { Watch } from './watch'

export const Messages = ({ given }: { given: URLSearchParams }) => {
  const [taken, take] = useState<ReturnType<typeof draftOf>>()
  const [published, setPublished] = useState(0)
  const again = (message: Parameters<typeof draftOf>[0]) => take(draftOf(message))
  return <>
    <h1>Messages</h1>
    <Watch again={again}/>
    <Publish taken={taken} done={() => setPublished(published => published + 1)}/>
    <Retained given={given} turn={published} again={again}/>
  </>
}
