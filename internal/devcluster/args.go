package devcluster

import (
	"fmt"
	"path/filepath"
	"strings"
)

// bufferPoolBytes is small so that a dozen servers fit on a laptop.
const bufferPoolBytes = 64 << 20

// args returns a process's arguments after the role name. Older and newer binaries (--bin) must
// accept them too.
func (d *directory) args(p *process) []string {
	s := d.state
	etcd := []string{"--etcd=" + strings.Join(s.endpoints(), ",")}
	if s.Prefix != "" {
		etcd = append(etcd, "--etcd-prefix="+s.Prefix)
	}
	switch p.Role {
	case RoleTopo:
		return []string{
			"--data-dir=" + filepath.Join(d.path, topoDir), fmt.Sprintf("--client-port=%d", p.Port),
			fmt.Sprintf("--peer-port=%d", p.SidePort),
		}
	case RoleControl:
		return append(etcd, fmt.Sprintf("--listen=127.0.0.1:%d", p.Port), "--name="+p.Name)
	case RoleGateway:
		return append(etcd, fmt.Sprintf("--listen=127.0.0.1:%d", p.Port),
			fmt.Sprintf("--http=127.0.0.1:%d", p.SidePort), "--cell="+p.Cell,
			"--credentials="+d.credentials())
	case RoleTablet:
		list := append(etcd, "--alias="+p.Tablet, "--keyspace="+p.Keyspace, "--shard="+p.Shard, "--type="+p.Type,
			"--dir="+d.tabletDir(p.Tablet),
			fmt.Sprintf("--port=%d", p.Port), "--host=127.0.0.1", fmt.Sprintf("--server-port=%d", p.SidePort),
			"--server-binary="+s.Mysqld,
			fmt.Sprintf("--buffer-pool-bytes=%d", bufferPoolBytes), "--credentials="+d.credentials())
		for _, line := range s.Spec.ServerOptions {
			list = append(list, "--server-option="+line)
		}
		return list
	}
	panic("no such role: " + p.Role)
}

// environment returns the settings for which older binaries (--bin) have no flag. They ignore
// unknown environment variables.
func (d *directory) environment(p *process) []string {
	if p.Role == RoleControl {
		return []string{"PELORUS_CONTROL_CREDENTIALS=" + d.credentials()}
	}
	return nil
}
