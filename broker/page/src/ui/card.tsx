// The containers that views are built from: cards, lists of properties, and headline figures.
import type { LucideIcon } from 'lucide-preact'
import type { ComponentChildren } from 'preact'
import type { Tone } from './feedback'
import { Wrappable } from './text'

interface CardProps {
  title?: ComponentChildren
  subtitle?: ComponentChildren
  actions?: ComponentChildren
  class?: string
  children: ComponentChildren
}

export const Card = ({ title, subtitle, actions, class: className = '', children }: CardProps) => (
  <section class={`card ${className}`}>
    {title && (
      <div class="card-header">
        <div class="card-title">
          <h2>{title}</h2>
          {subtitle && <p>{subtitle}</p>}
        </div>
        {actions && <div class="actions">{actions}</div>}
      </div>
    )}
    {children}
  </section>
)

/** A `wide` property takes a whole row. */
export type Property = [label: string, value: ComponentChildren, width?: 'wide']

export const PropertyList = ({ properties }: { properties: Property[] }) => (
  <dl class="properties">
    {properties.map(([label, value, width], index) => (
      <div key={`${index} ${label}`} class={width}>
        <dt>{label}</dt>
        <dd>{typeof value === 'string' ? <Wrappable text={value} /> : value}</dd>
      </div>
    ))}
  </dl>
)

interface StatProps {
  label: string
  value: ComponentChildren
  unit?: string
  detail?: ComponentChildren
  icon?: LucideIcon
  tone?: Tone
  /** The view with the details behind the figure. */
  href?: string
  /** A sparkline. */
  children?: ComponentChildren
}

export const Stat = ({ label, value, unit, detail, icon: Icon, tone, href, children }: StatProps) => {
  const Tag = href === undefined ? 'div' : 'a'
  return (
    <Tag class={`stat ${tone ?? ''}`} href={href}>
      <span class="stat-label">
        {Icon && <Icon />}
        {label}
      </span>{' '}
      <span class="stat-value">
        {value}
        {unit && <small> {unit}</small>}
      </span>{' '}
      {detail && <span class="stat-detail">{detail}</span>}
      {children}
    </Tag>
  )
}
