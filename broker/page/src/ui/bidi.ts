// Shows the characters that override the direction of text as escapes, so that one client ID or topic cannot look like another.
import { options } from 'preact'

const DIRECTION_CONTROLS = /[\u202a-\u202e\u2066-\u2069]/g

export const escapeDirectionControls = (text: string) =>
  text.replaceAll(DIRECTION_CONTROLS, (control) => `\\u{${control.charCodeAt(0).toString(16)}}`)

/** Applies the escapes to every text node and tooltip. Links and the values of inputs keep the original text. */
export const escapeAllRenderedText = () => {
  const previous = options.vnode
  options.vnode = (vnode) => {
    // The `props` of a text node are its text.
    const node = vnode as { props: string | { title?: unknown } }
    if (typeof node.props === 'string') node.props = escapeDirectionControls(node.props)
    else if (typeof node.props?.title === 'string') node.props.title = escapeDirectionControls(node.props.title)
    previous?.(vnode)
  }
}
