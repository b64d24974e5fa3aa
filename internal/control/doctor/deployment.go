package doctor

import (
	"fmt"
	"net/netip"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
)

// CheckDeployment reports gateways and tablets that are set up wrongly or incompletely.
func (f *Findings) CheckDeployment(status *controlv1.GetStatusResponse) {
	var local, remote []string
	for _, ks := range status.GetKeyspaces() {
		for _, shard := range ks.GetShards() {
			for _, t := range shard.GetTablets() {
				f.checkServerSetup(t)
				f.checkConnections(t, len(status.GetGateways()))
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
	if wrong := st.GetWrongSettings(); wrong != "" {
		f.Add(Warning, "server_setting_wrong", alias, wrong,
			"restart a managed server with pelorus tablet stop and pelorus tablet start, after a reparent if it is "+
				"a primary; change the configuration of an adopted server, and restart it")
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

// connectionsPerGateway is the least that a busy gateway uses on a primary: one connection each for
// a transaction, a scratch statement, redo records and signals.
const connectionsPerGateway = 4

// checkConnections advises on a server's max_connections. Gateways share it by themselves, so the
// sum of their pool sizes does not matter.
func (f *Findings) checkConnections(t *controlv1.TabletStatus, gateways int) {
	server := t.GetStatus().GetServer()
	if t.GetStale() || server == nil || server.MaxConnections == nil {
		return
	}
	alias := t.GetTablet().GetAlias()
	load := capacity.Load{Connected: int(server.GetThreadsConnected()), Max: int(server.GetMaxConnections())}
	forClients, needed := load.Limit(capacity.Bulk), gateways*connectionsPerGateway
	switch {
	case server.ThreadsConnected != nil && load.Full(capacity.Bulk):
		f.Add(Warning, "server_connections_full", alias,
			fmt.Sprintf("%d of %d connections are open, so new statements wait in the gateways",
				load.Connected, load.Max),
			"end long transactions (pelorus user connections) or raise max_connections; "+
				"a larger --pool-size does not help")
	case forClients < needed:
		f.Add(Warning, "max_connections_low", alias,
			fmt.Sprintf("max_connections = %d leaves %d for clients, but %s can need %d and one for each further "+
				"open transaction", load.Max, forClients, prose.Count(gateways, "busy gateway"), needed),
			"raise max_connections or run fewer gateways; a smaller --pool-size does not help")
	}
}
