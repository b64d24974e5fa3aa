package doctor

import (
	"net/netip"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/prose"
)

// CheckDeployment reports gateways and tablets that are set up wrongly or incompletely.
func (f *Findings) CheckDeployment(status *controlv1.GetStatusResponse) {
	var local, remote []string
	for _, ks := range status.GetKeyspaces() {
		for _, shard := range ks.GetShards() {
			for _, t := range shard.GetTablets() {
				f.checkServerSetup(t)
				host, alias := t.GetTablet().GetHost(), t.GetTablet().GetAlias()
				if ip, _ := netip.ParseAddr(host); ip.IsLoopback() || host == "localhost" {
					local = append(local, alias)
				} else {
					remote = append(remote, alias)
				}
			}
		}
	}
	if len(local) > 0 && len(remote) > 0 {
		f.Add(Warning, "loopback_address", "cluster",
			"other hosts cannot reach tablets that advertise a loopback address: "+prose.List(local, 8),
			"set --host, --bind and --server-bind, then restart their agents and servers")
	}
	for _, g := range status.GetGateways() {
		if g.GetProblem() != "" {
			f.Add(Failure, "gateway_login_failed", g.GetName(), g.GetProblem(),
				"if the shard is up, check the gateway's --credentials, its certificates and the firewall")
		}
	}
	if len(status.GetGateways()) == 0 && status.GatewaysUnknown == nil && len(local)+len(remote) > 0 {
		f.Add(Info, "no_gateway_registered", "cluster", "no gateway has registered",
			"start one, or check its log and --etcd")
	}
}

func (f *Findings) checkServerSetup(t *controlv1.TabletStatus) {
	if t.GetStale() {
		return
	}
	alias, st := t.GetTablet().GetAlias(), t.GetStatus()
	if why := st.GetAddressError(); why != "" {
		f.Add(Failure, "server_address_refused", alias, why, "until then, other hosts cannot use the server")
	}
	if names := st.GetPendingOptions(); names != "" {
		f.Add(Info, "server_restart_pending", alias, "options have changed since the server started: "+names,
			"reparent if it is a primary, then run pelorus tablet stop and pelorus tablet start")
	}
	if why := st.GetUnknowns()["server.disk_free_bytes"]; why != "" && t.GetTablet().GetMysqlSocket() == "" {
		f.Add(Info, "disk_not_monitored", alias, "the disk of an adopted server is not monitored",
			"monitor its free space yourself")
	}
}
