// Products: the device models of the Alibaba Cloud IoT protocol.
import { Boxes } from 'lucide-preact'
import { type Resource, ResourceTable } from '../../forms/resource-table'
import { PageHeader } from '../../ui/navigation'

const REGISTRATION_LABELS = { off: 'Off', listed: 'Listed devices only', open: 'Any device' }

const PRODUCTS: Resource<'products'> = {
  path: 'products',
  title: 'All products',
  noun: 'product',
  plural: 'products',
  icon: Boxes,
  nameField: 'product_key',
  nameLabel: 'Product key',
  isSearchable: true,
  description: 'Add their devices with `rollcall ctl devices`.',
  emptyHint: 'Add a product to connect devices that were built for Alibaba Cloud IoT. Other MQTT clients need none.',
  deleteConsequence: 'A product can only be deleted when it has no devices.',
  sections: [
    {
      title: 'Device registration',
      fields: [
        {
          name: 'registration',
          label: 'Dynamic registration',
          kind: 'select',
          required: true,
          options: Object.entries(REGISTRATION_LABELS),
          help: 'Which devices may exchange the product secret for their own.',
        },
        {
          name: 'product_secret',
          label: 'Product secret',
          kind: 'secret',
          storedFlag: 'has_secret',
          help: 'Needed for dynamic registration. It is not shown again.',
        },
      ],
    },
  ],
  columns: [
    { header: 'Product key', cell: (product) => <strong>{product.product_key}</strong> },
    { header: 'Dynamic registration', cell: (product) => REGISTRATION_LABELS[product.registration] },
    { header: 'Secret', desktopOnly: true, cell: (product) => (product.has_secret ? 'Set' : 'Not set') },
  ],
}

export const ProductsView = () => (
  <>
    <PageHeader title="Products" description="Device models that authenticate as on Alibaba Cloud IoT." />
    <ResourceTable resource={PRODUCTS} />
  </>
)
