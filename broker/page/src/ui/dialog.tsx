// Modal dialogs, and buttons that ask for confirmation.
import type { LucideIcon } from 'lucide-preact'
import type { ComponentChildren } from 'preact'
import { useId, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { useMutation } from '../api/mutation'
import type { Role } from '../api/types'
import { useHasRole } from '../shell/context'
import { ErrorAlert } from './feedback'

interface DialogProps {
  title: string
  isWide?: boolean
  /** Called for the Escape key. */
  onClose: () => void
  /** A `.form-body`, which scrolls, and a `.form-footer`, which stays visible. */
  children: ComponentChildren
}

/** A dialog that is open while it is mounted. Afterwards, the focus returns to where it was. */
export const Dialog = ({ title, isWide, onClose, children }: DialogProps) => {
  const dialog = useRef<HTMLDialogElement>(null)
  const titleId = useId()
  useLayoutEffect(() => {
    const element = dialog.current
    element?.showModal()
    return () => element?.close()
  }, [])
  const cancel = (event: Event) => {
    // A file input also fires `cancel`, which bubbles.
    if (event.target !== event.currentTarget) return
    event.preventDefault()
    onClose()
  }
  return (
    <dialog ref={dialog} class={isWide ? 'wide' : undefined} aria-labelledby={titleId} onCancel={cancel}>
      <h2 id={titleId}>{title}</h2>
      {children}
    </dialog>
  )
}

interface ConfirmationProps {
  /** The text of the button that confirms. */
  label: string
  question: string
  isDestructive?: boolean
  action: () => Promise<unknown>
  onDone?: () => void
  /** What the action will do. */
  children: ComponentChildren
}

export const ConfirmDialog = ({
  label,
  question,
  isDestructive,
  action,
  onDone,
  onClose,
  children,
}: ConfirmationProps & { onClose: () => void }) => {
  const { isBusy, error, run } = useMutation(() => {
    onClose()
    onDone?.()
  })
  return (
    <Dialog title={question} onClose={onClose}>
      <div class="form-body">
        <div>{children}</div>
        <ErrorAlert error={error} />
      </div>
      <div class="form-footer">
        <button type="button" onClick={onClose}>
          {isBusy || label.startsWith('Cancel') ? 'Close' : 'Cancel'}
        </button>
        <button
          type="button"
          class={isDestructive ? 'primary danger' : 'primary'}
          disabled={isBusy}
          onClick={() => run(action)}
        >
          {label}
        </button>
      </div>
    </Dialog>
  )
}

/** A button that runs its action after a confirmation. Users without the required role do not see it. */
export const ConfirmButton = ({
  requires,
  icon: Icon,
  ...confirmation
}: ConfirmationProps & { requires: Role; icon?: LucideIcon }) => {
  const [isOpen, setOpen] = useState(false)
  if (!useHasRole(requires)) return null
  return (
    <>
      <button type="button" class={confirmation.isDestructive ? 'danger' : undefined} onClick={() => setOpen(true)}>
        {Icon && <Icon />}
        {confirmation.label}
      </button>
      {isOpen && <ConfirmDialog {...confirmation} onClose={() => setOpen(false)} />}
    </>
  )
}
