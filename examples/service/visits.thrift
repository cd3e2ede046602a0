/** Counts page visits. Each page is counted by the node that owns its name on the hash ring. */
include "locator.thrift"

service Visits extends locator.Locator {
    /** Counts a visit and returns the total for the page. Any node accepts this call. */
    i64 visit(1: string page),
    /** Counts a visit on this node, without forwarding it. Nodes call this on the owner of the page. */
    i64 count(1: string page),
}
