// The entry point of the live page.
import { Lock } from 'lucide-preact'
import { Fragment, render } from 'preact'
import { useEffect, useRef } from 'preact/hooks'
import { useApi } from './api/polling'
import { ClusterContext, SignInContext, useHasRole } from './shell/context'
import { WarningsCard } from './shell/health'
import { Layout } from './shell/layout'
import { type Route, useRoute } from './shell/route'
import { restoreRouteAfterSignIn, SignInView } from './shell/sign-in'
import { TenantChooser, TenantContext } from './shell/tenant'
import { findView, type View } from './shell/views'
import { escapeAllRenderedText, escapeDirectionControls } from './ui/bidi'
import { Card } from './ui/card'
import { EmptyState, ErrorAlert } from './ui/feedback'
import { PageHeader } from './ui/navigation'
import './styles/index.css'

const CLUSTER_POLL_INTERVAL_MS = 500
const SIGN_IN_POLL_INTERVAL_MS = 60_000
const TENANTS_POLL_INTERVAL_MS = 30_000
/** The API's largest page. Further tenants are chosen through their links in the tenant list. */
const MAX_TENANT_OPTIONS = 1_000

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

/** Returns the state of the tenant chooser. `scope` is undefined in a view that cannot be filtered. */
const useTenantChoice = (view: View, route: Route, isSignedIn: boolean) => {
  const scope = view.tenantScope?.(route)
  const current = (scope && route.parameters.get('tenant')) ?? ''
  const last = useRef('')
  if (scope) last.current = current
  const { data } = useApi(
    'tenants',
    { limit: MAX_TENANT_OPTIONS },
    // Leaving the tenant list reloads the names, which may have been changed there.
    { intervalMs: TENANTS_POLL_INTERVAL_MS, enabled: isSignedIn, version: view.path === 'tenants' },
  )
  return { scope, current, last: last.current, names: data?.items.map(({ name }) => name) ?? [] }
}

const App = () => {
  const route = useRoute()
  const view = findView(route)
  const cluster = useApi('cluster', { hash: false }, { intervalMs: CLUSTER_POLL_INTERVAL_MS })
  const signIn = useApi('signin', {}, { intervalMs: SIGN_IN_POLL_INTERVAL_MS })
  const tenants = useTenantChoice(view, route, cluster.data !== undefined && cluster.error?.status !== 401)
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
        <TenantContext.Provider value={tenants}>
          <Layout view={view} onSignOut={refresh}>
            <ErrorAlert error={cluster.error} />
            {showsOutage && status && <WarningsCard cluster={status} />}
            {tenants.scope && <TenantChooser scope={tenants.scope} names={tenants.names} />}
            <ViewContent view={view} route={route} />
          </Layout>
        </TenantContext.Provider>
      </ClusterContext.Provider>
    </SignInContext.Provider>
  )
}

escapeAllRenderedText()
restoreRouteAfterSignIn()
const root = document.getElementById('page')
if (root !== null) render(<App />, root)
