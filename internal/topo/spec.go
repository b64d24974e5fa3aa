package topo

const (
	// SpecKey holds the record of a declared cluster; see package ops/reconcile/loop.
	SpecKey = "spec"
	// ProvidersRange holds each provider's last report, under its name.
	ProvidersRange = "providers/"
)
