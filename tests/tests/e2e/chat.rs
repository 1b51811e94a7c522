//! `skein alert add` and `rm`, against a server on the master's machine that records its requests.

use anyhow::Result;
use skein_tests::machines::{MachineSet, form};

pub async fn one_command_adds_and_tests_each_chat() -> Result<()> {
    let machines = MachineSet::new()?;
    let master = machines.add("m1", 1).await?;
    form(&[&master]).await?;
    master.write("chat.py", include_str!("chat.py"))?;
    println!("{}", master.run("python3 chat.py").await?);
    machines.passed();
    Ok(())
}
