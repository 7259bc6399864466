// The entry point of the live page.
import { Lock } from 'lucide-preact'
import { Fragment, render } from 'preact'
import { useEffect } from 'preact/hooks'
import { useApi } from './api/polling'
import { ClusterContext, SignInContext, useHasRole } from './shell/context'
import { WarningsCard } from './shell/health'
import { Layout } from './shell/layout'
import { type Route, useRoute } from './shell/route'
import { restoreRouteAfterSignIn, SignInView } from './shell/sign-in'
import { findView, type View } from './shell/views'
import { escapeAllRenderedText, escapeDirectionControls } from './ui/bidi'
import { Card } from './ui/card'
import { EmptyState, ErrorAlert } from './ui/feedback'
import { PageHeader } from './ui/navigation'
import './styles/index.css'

const CLUSTER_POLL_INTERVAL_MS = 500
const SIGN_IN_POLL_INTERVAL_MS = 60_000

const ViewContent = ({ view, route }: { view: View; route: Route }) => {
  if (!useHasRole(view.role ?? 'metrics')) {
    return (
      <>
        <PageHeader title={view.title} />
        <Card>
          <EmptyState icon={Lock} title={`You need the role ${view.role}`}>
            Viewers cannot see topics or messages. Sign in with another account or token.
          </EmptyState>
        </Card>
      </>
    )
  }
  return (
    <Fragment key={view.path}>
      {route.item !== undefined && view.renderItem ? view.renderItem(route.item, route) : view.render(route)}
    </Fragment>
  )
}

const App = () => {
  const route = useRoute()
  const view = findView(route)
  const cluster = useApi('cluster', { hash: false }, { intervalMs: CLUSTER_POLL_INTERVAL_MS })
  const signIn = useApi('signin', {}, { intervalMs: SIGN_IN_POLL_INTERVAL_MS })
  const title = (view.renderItem && route.item) || view.title
  useEffect(() => {
    document.title = `${escapeDirectionControls(title)} – Rollcall`
    scrollTo(0, 0)
  }, [title])
  const refresh = () => {
    cluster.refresh()
    signIn.refresh()
  }
  if (cluster.error?.status === 401) {
    return signIn.data ? <SignInView methods={signIn.data} onSignIn={refresh} /> : <ErrorAlert error={signIn.error} />
  }
  // The last response of a node that no longer answers must not pass for the current health.
  const status = cluster.error ? undefined : cluster.data
  // The overview always shows the warnings. During an outage, every view does.
  const showsOutage = view.path !== '' && status?.health.state === 'not_serving'
  return (
    <SignInContext.Provider value={signIn.data}>
      <ClusterContext.Provider value={status}>
        <Layout view={view} onSignOut={refresh}>
          <ErrorAlert error={cluster.error} />
          {showsOutage && status && <WarningsCard cluster={status} />}
          <ViewContent view={view} route={route} />
        </Layout>
      </ClusterContext.Provider>
    </SignInContext.Provider>
  )
}

escapeAllRenderedText()
restoreRouteAfterSignIn()
const root = document.getElementById('page')
if (root !== null) render(<App />, root)
