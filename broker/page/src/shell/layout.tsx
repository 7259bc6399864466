// The frame around every view: the sidebar, and the header with the client search and the cluster's health.
import { Menu, X } from 'lucide-preact'
import type { ComponentChildren } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { withQuery } from '../api/client'
import { useApi } from '../api/polling'
import { SearchInput } from '../ui/controls'
import { useCluster } from './context'
import { HealthIndicator } from './health'
import { Account } from './sign-in'
import { useTenantLink } from './tenant'
import { VIEW_GROUPS, type View } from './views'

const PRODUCTS_POLL_INTERVAL_MS = 60_000

const Navigation = ({ current, onNavigate }: { current: View; onNavigate: () => void }) => {
  const products = useApi('products', { limit: 1 }, { intervalMs: PRODUCTS_POLL_INTERVAL_MS, version: current.needsProducts })
  const tenantLink = useTenantLink()
  const usesProducts = current.needsProducts || Boolean(products.data?.items.length)
  return (
  <nav aria-label="Views">
    {VIEW_GROUPS.map((group) => (
      <div key={group.title}>
        <p id={`group-${group.title}`}>{group.title}</p>
        <ul aria-labelledby={`group-${group.title}`}>
          {group.views
            .filter((view) => view.parent === undefined && (usesProducts || !view.needsProducts))
            .map(({ path, title, icon: Icon, tenantScope }) => (
              <li key={path}>
                <a
                  href={tenantScope ? tenantLink(`#/${path}`) : `#/${path}`}
                  aria-current={path === (current.parent ?? current.path) ? 'page' : undefined}
                  onClick={onNavigate}
                >
                  <Icon />
                  {title}
                </a>
              </li>
            ))}
        </ul>
      </div>
    ))}
  </nav>
)}

const ClientSearch = () => {
  const [text, setText] = useState('')
  const submit = (event: SubmitEvent) => {
    event.preventDefault()
    location.hash = withQuery('#/clients', { text })
    setText('')
  }
  return (
    <form class="client-search desktop-only" onSubmit={submit}>
      <SearchInput
        label="Find a client"
        placeholder="Find a client by ID, username or address"
        value={text}
        onChange={setText}
      />
    </form>
  )
}

export const Layout = ({
  view,
  onSignOut,
  children,
}: {
  view: View
  onSignOut: () => void
  children: ComponentChildren
}) => {
  const cluster = useCluster()
  // On narrow screens, the sidebar is a menu above the view. It closes when the view is clicked or gets the focus.
  const [isMenuOpen, setMenuOpen] = useState(false)
  const menuButton = useRef<HTMLButtonElement>(null)
  const content = useRef<HTMLElement>(null)
  useEffect(() => {
    if (!isMenuOpen) return
    const closeOnEscape = (event: KeyboardEvent) => {
      if (event.key !== 'Escape') return
      setMenuOpen(false)
      menuButton.current?.focus()
    }
    addEventListener('keydown', closeOnEscape)
    return () => removeEventListener('keydown', closeOnEscape)
  }, [isMenuOpen])
  return (
    <div class={isMenuOpen ? 'layout menu-open' : 'layout'}>
      <header class="top-bar">
        <button type="button" class="skip-link" onClick={() => content.current?.focus()}>
          Skip to content
        </button>
        <button
          type="button"
          class="menu-button icon-button"
          ref={menuButton}
          aria-label="Menu"
          aria-expanded={isMenuOpen}
          onClick={() => setMenuOpen(!isMenuOpen)}
        >
          {isMenuOpen ? <X /> : <Menu />}
        </button>
        <a class="brand" href="#/">
          <img src="/icon.svg" alt="" width="26" height="26" />
          Rollcall
        </a>
        <ClientSearch />
        {cluster && (
          <p class="cluster-name desktop-only">
            Cluster <strong>{cluster.name}</strong> via {cluster.node}
          </p>
        )}
        {cluster && <HealthIndicator health={cluster.health} />}
      </header>
      <aside class="sidebar" aria-label="Sidebar">
        <Navigation current={view} onNavigate={() => setMenuOpen(false)} />
        <Account onSignOut={onSignOut} />
      </aside>
      <main ref={content} tabIndex={-1} onFocusIn={() => setMenuOpen(false)}>
        {children}
      </main>
    </div>
  )
}
