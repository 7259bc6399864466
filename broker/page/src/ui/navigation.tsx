// Page headers, and links that switch between the parts of a view.
import { ChevronLeft } from 'lucide-preact'
import type { ComponentChildren } from 'preact'

interface PageHeaderProps {
  title: string
  description?: ComponentChildren
  /** The list that this view shows an item of. */
  parent?: { title: string; href: string }
  badges?: ComponentChildren
  /** The view's buttons. */
  children?: ComponentChildren
}

export const PageHeader = ({ title, description, parent, badges, children }: PageHeaderProps) => (
  <div class="page-header">
    <div>
      {parent && (
        <a class="back-link" href={parent.href}>
          <ChevronLeft />
          {parent.title}
        </a>
      )}
      <div class="page-title">
        <h1>{title}</h1>
        {badges}
      </div>
      {description && <p class="muted">{description}</p>}
    </div>
    {children && <div class="actions">{children}</div>}
  </div>
)

export interface LinkOption {
  title: string
  href: string
  isCurrent: boolean
}

interface LinkGroupProps {
  label: string
  options: LinkOption[]
}

const LinkGroup = ({ label, options, class: className }: LinkGroupProps & { class: string }) => (
  <nav class={className} aria-label={label}>
    {options.map(({ title, href, isCurrent }) => (
      <a key={href} href={href} aria-current={isCurrent ? 'true' : undefined}>
        {title}
      </a>
    ))}
  </nav>
)

export const Tabs = (props: LinkGroupProps) => <LinkGroup {...props} class="tabs" />

export const SegmentedLinks = (props: LinkGroupProps) => <LinkGroup {...props} class="segmented" />
