package site

import (
	"maps"
	"path/filepath"
	"slices"

	"github.com/pelorusdb/pelorus/test/harness/lan"
)

// ext4Bytes is the size of a disk of Options.PowerLoss. It has room for a clone beside the data.
const ext4Bytes = 3 << 30

// attachDisk gives a host of Options.PowerLoss its disk. Gateways and control nodes store nothing.
func (c *Cluster) attachDisk(name string) {
	c.t.Helper()
	c.Lan.SkipWithoutDisks()
	var dir string
	switch c.args(name)[1] {
	case "topo":
		dir = filepath.Join(c.Dir, "topo")
	case "tablet":
		dir = c.TabletDir(name)
	default:
		return
	}
	disk, err := c.hosts[name].AttachDisk(dir, ext4Bytes)
	c.must(err)
	c.disks[name] = disk
}

// HostNames returns the names of all hosts.
func (c *Cluster) HostNames() []string { return slices.Sorted(maps.Keys(c.hosts)) }

// CutPower makes hosts fall silent, lose what they have not flushed, and lose their processes. It
// requires Options.PowerLoss.
func (c *Cluster) CutPower(names ...string) {
	c.t.Helper()
	// The network goes first. A real host can neither report the I/O errors that its processes now
	// get, nor close their connections.
	for _, name := range names {
		c.unpowered[name] = true
		c.Lan.Between([]*lan.Host{c.Host(name)}, c.Lan.Others(), lan.Link{Down: true})
	}
	for _, name := range names {
		if disk := c.disks[name]; disk != nil {
			c.must(disk.Cut())
		}
	}
	for _, name := range names {
		c.must(c.Host(name).KillProcesses())
	}
}

// RestorePower boots hosts after CutPower. Each gets a new boot ID and healthy links to all hosts
// that have power, and then starts its role.
func (c *Cluster) RestorePower(names ...string) {
	c.t.Helper()
	for _, name := range names {
		if disk := c.disks[name]; disk != nil {
			c.must(disk.Remount())
		}
		c.must(c.Host(name).ChangeBootID(c.Dir))
		delete(c.unpowered, name)
	}
	for _, name := range names {
		for other, host := range c.hosts {
			if !c.unpowered[other] {
				c.Lan.Between([]*lan.Host{c.Host(name)}, []*lan.Host{host}, lan.Link{})
			}
		}
	}
	for _, name := range names {
		c.StartRole(name)
	}
}

// LogFile returns the path of the log of a host's role. The log survives CutPower.
func (c *Cluster) LogFile(name string) string { return c.log(name) }

func (c *Cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}
