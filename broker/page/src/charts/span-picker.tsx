// Selects the time range of the activity charts.
import { ExternalLink } from 'lucide-preact'
import { withQuery } from '../api/client'
import { useCluster } from '../shell/context'
import { SegmentedLinks } from '../ui/navigation'
import { SPANS, spanFromUrl } from './activity'

/** `link` is the route of the view with the charts. */
export const SpanPicker = ({ link, parameters }: { link: string; parameters: URLSearchParams }) => {
  const current = spanFromUrl(parameters)
  const grafanaUrl = useCluster()?.grafana_url?.replace(/\/$/, '')
  const options = SPANS.map((span) => ({
    title: span.name,
    href: withQuery(link, { span: span.name }),
    isCurrent: span === current,
  }))
  return (
    <>
      <SegmentedLinks label="Time range" options={options} />
      {grafanaUrl && (
        <a
          class="button"
          href={`${grafanaUrl}/d/rollcall-overview?from=now-${current.name}&to=now`}
          target="_blank"
          rel="noopener"
        >
          Grafana
          <ExternalLink />
        </a>
      )}
    </>
  )
}
