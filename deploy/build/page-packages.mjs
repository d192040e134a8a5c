// The packages that `npm run page` bundles into the web UI. They are devDependencies, so npm does not know that a
// release contains them. dagre has graphlib built in.
export const PAGE_PACKAGES = ['node_modules/@dagrejs/dagre', 'node_modules/@dagrejs/graphlib'];
